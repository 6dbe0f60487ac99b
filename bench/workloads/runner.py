"""Runs each workload on the networks in turn, and counts the switch's work."""

import os
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from functools import partial

from ..harness import machine, traps
from ..harness.lab import Lab
from ..harness.procs import Unavailable
from ..harness.stats import Load
from ..report import workloads as report
from .networks import NETWORKS, Network, Switched
from .stacks import PYTHON, Client, Stack, php_fpm

Starter = Callable[[Stack], Client]


def switches_among(networks: Sequence[str]) -> list[str]:
    """Return those of the networks that have a switch."""
    return [name for name in networks if issubclass(NETWORKS[name], Switched)]


def measure(starters: Mapping[str, Starter], all_networks: Sequence[str], lab: Lab, workloads: Sequence[str]) -> None:
    """Measure one workload after the other. Only the servers of the current one are running."""
    if os.geteuid() != 0:
        raise Unavailable("the workloads need root, for their namespaces and NAT: run this with sudo")
    lab.machine |= _versions(workloads)
    with ExitStack() as cleanup:
        networks = {}
        for variant in lab.variants(all_networks):
            with lab.using(variant):
                networks[variant] = NETWORKS[variant.network](lab, cleanup)
        for workload in workloads:
            lab.say(workload)
            chosen = {
                variant.name: network
                for variant, network in networks.items()
                if variant.runs(workload) and report.is_measured(workload, variant.network)
            }
            _compare(lab, workload, starters[workload], chosen)


def _versions(workloads: Sequence[str]) -> dict[str, str]:
    """Return the versions of the programs whose defaults decide how these workloads use the network."""
    commands = {
        "wordpress": ["php", "-r", "require '/usr/share/wordpress/wp-includes/version.php'; echo $wp_version;"],
        "django": [PYTHON, "-I", "-m", "django", "--version"],
        "gunicorn": ["gunicorn", "--version"],
        "php": [php_fpm(), "--version"],
        "go": ["go", "version"],
        "node": ["node", "--version"],
        "requests": [PYTHON, "-I", "-c", "import requests; print(requests.__version__)"],
    }
    return {name: machine.version_number(argv) for name, argv in commands.items() if name in workloads}


def _compare(lab: Lab, workload: str, starter: Starter, networks: Mapping[str, Network]) -> None:
    """Measure a workload on each network in turn, and count the switch's work over all rounds."""

    def start(name: str, cleanup: ExitStack) -> Callable[[str], Load]:
        client = starter(Stack(networks[name], f"{workload}-{list(networks).index(name)}", cleanup))
        return lambda _cell: client()

    def keep(cell: str, name: str, loads: list[Load]) -> None:
        lab.results.put(report.CASE, cell, name, [load.rate for load in loads])
        if name in switches:
            requests = sum(load.requests for load in loads)
            switch, (counters, times) = switches[name], before[name]
            if name == report.APPSWITCH:
                traps.record(lab.results, report.CASE, cell, counters, switch.status()["counters"], requests)
            used, user, system = switch.time_since(times)
            lab.results.put(report.SWITCH_TIME, cell, name, [1e6 * used / requests])
            lab.results.put(report.KERNEL_SHARE, cell, name, [100 * system / max(1, user + system)])

    switches = {name: network.switch for name, network in networks.items() if isinstance(network, Switched)}
    with ExitStack() as stack:
        clients: dict[str, Callable[[str], Load]] = {}
        for name in networks:
            lab.offer(clients, report.CASE, [workload], name, partial(start, name), stack)
        before = {name: (switch.status()["counters"], switch.times()) for name, switch in switches.items()}
        lab.alternate(report.CASE, [workload], clients, keep)
