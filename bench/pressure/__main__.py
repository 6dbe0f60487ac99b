"""Runs the situations, as root: `python -m bench.pressure [--only NAME,…] [--scale N]`. See harness/page.py."""

import json
import os
import signal
import sys
import time
from collections import Counter
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from support.program import Program

from ..approaches.testbed import as_unavailable
from ..harness import page
from ..harness.lab import Lab, need, need_descriptors
from ..harness.procs import Unavailable
from ..report import pressure as report
from . import networks, observers
from .networks import Network
from .situations import MOSTLY_WAITING, NEEDS_LINK, SITUATIONS, Load

_DESCRIPTORS = 16384
#: Seconds after which a client program counts as stuck. Its own timeouts are shorter.
_TIMEOUT = 300.0


def measure(lab: Lab, cases: Sequence[str]) -> None:
    """Run one situation after the other, each on new networks."""
    if os.geteuid() != 0:
        raise Unavailable("network namespaces need root: run this with sudo")
    need("ip", "nft")
    need_descriptors(_DESCRIPTORS)
    for case in cases:
        names = [name for name in lab.networks or report.NETWORKS if name != report.ONE_HOST or case not in NEEDS_LINK]
        side_by_side = case in MOSTLY_WAITING and lab.settings.scale == 1
        with ThreadPoolExecutor(len(report.NETWORKS) if side_by_side else 1) as pool:
            list(pool.map(partial(_measure_on, lab, case), names))


def _measure_on(lab: Lab, case: str, name: str) -> None:
    count = report.ROWS[case].attempts

    def record(cell: str, failures: Counter[str]) -> None:
        lab.results.put(case, cell, name, [failures.total()])
        lab.say(f"{case}, {name}, {cell}: {dict(failures) or 'none'}")

    try:
        with as_unavailable(), networks.create(name) as network, SITUATIONS[case](network) as load:
            if lab.settings.scale == 1:
                record(report.FAILURES, _apply(network, load, count))
                return
            bystander = observers.start_bystander(network)
            with observers.sampling_memory(network, partial(lab.results.add, case, report.MEMORY, name)):
                record(report.FAILURES, _apply(network, load, count, lab.settings.scale))
                bystander.stdin.close()
                record(report.BYSTANDER, _failures(bystander))
                time.sleep(report.RECOVERY_SECONDS)
            record(report.AFTERWARDS, _apply(network, load._replace(stopped=None), count))
    except Unavailable as error:
        lab.skip(case, [report.FAILURES], name, str(error))


def _apply(network: Network, load: Load, count: int, programs: int = 1) -> Counter[str]:
    """Let each client program make `count` attempts at the same time, and return their failures by reason."""
    clients = [network.client(f"client-{number}", load.command, load.target, count) for number in range(programs)]
    for client in clients:
        client.wait_output("^ready")
    if load.stopped:
        load.stopped.send_signal(signal.SIGSTOP)
    for client in clients:
        client.stdin.close()
    if load.stopped:
        time.sleep(load.seconds)
        load.stopped.send_signal(signal.SIGCONT)
    return sum(map(_failures, clients), Counter())


def _failures(client: Program) -> Counter[str]:
    if client.wait(_TIMEOUT) != 0:
        raise Unavailable(f"a client ended with exit code {client.returncode}: {client.errors()[-300:]}")
    return Counter(json.loads(client.output().splitlines()[-1]))


PAGE = page.Page(report.NAME, list(SITUATIONS), measure, report.files, networks=report.NETWORKS, has_scale=True)

if __name__ == "__main__":
    sys.exit(page.main(PAGE))
