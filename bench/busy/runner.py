"""Runs a case on the networks in turn."""

import os
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from functools import partial
from typing import NamedTuple

from ..harness.lab import Lab
from ..harness.procs import Unavailable
from ..harness.variants import Variant
from ..report.beside_pasta import ATTEMPTS, CASE, FAILED, NETWORKS
from ..workloads.stacks import Client, Stack
from .networks import ONE_HOST, Layout


class Case(NamedTuple):
    """A case. `start` starts its servers on a network, and returns a client for each of its rows."""

    start: Callable[[Stack], list[Client]]
    layout: Layout = ONE_HOST


def compare(lab: Lab, name: str, case: Case, rows: Sequence[str]) -> None:
    """Measure the rows of a case, on new networks."""
    if os.geteuid() != 0:
        raise Unavailable("these cases need root, for their namespaces and NAT: run this with sudo")

    def start(number: int, variant: Variant, cleanup: ExitStack) -> Callable[[str], float]:
        with lab.using(variant):
            network = case.layout[variant.network](lab, cleanup)
        clients = dict(zip(rows, case.start(Stack(network, f"{name}-{number}", cleanup)), strict=True))
        return lambda row: sample(lab, row, variant.name, clients[row])

    lab.say(name)
    with ExitStack() as stack:
        variants: dict[str, Callable[[str], float]] = {}
        for number, variant in enumerate(lab.variants(NETWORKS)):
            if variant.runs(name) and variant.network in case.layout:
                lab.offer(variants, CASE, rows, variant.name, partial(start, number, variant), stack)
        lab.alternate(CASE, rows, variants, partial(lab.results.put, CASE))


def sample(lab: Lab, row: str, variant: str, client: Client) -> float:
    """Return a client's rate. A failed run is recorded for the page, and repeated. Raises Unavailable if all fail."""
    for _ in range(ATTEMPTS - 1):
        try:
            return client().rate
        except Unavailable as error:
            lab.say(f"{variant}, {row}: repeating a failed run: {error}")
            lab.results.add(FAILED, row, variant, 1)
    return client().rate
