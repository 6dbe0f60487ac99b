"""Sets up each approach on separate hosts, runs the experiments, and writes its section of the results."""

import os
import sys
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path

from ..harness import page
from ..harness.lab import Lab, need
from ..harness.procs import Unavailable
from ..report import approaches as report
from . import experiments
from .approach import Approach
from .deployment import Deployment, write_files
from .dns import Dns
from .nat import Nat
from .ports import Ports
from .proxy import Proxy
from .routed import Routed
from .switched import Switched, SwitchedInKernel
from .testbed import Testbed, as_unavailable
from .vxlan import Vxlan

APPROACHES: dict[str, type[Approach]] = {
    report.ROUTED: Routed,
    report.PORTS: Ports,
    report.VXLAN: Vxlan,
    report.NAT: Nat,
    report.DNS: Dns,
    report.PROXY: Proxy,
    report.APPSWITCH: Switched,
    report.KERNEL: SwitchedInKernel,
}


def _deploy(kind: type[Approach], root: Path, stack: ExitStack) -> Deployment:
    need(*kind.tools)
    with as_unavailable():
        return Deployment(kind(stack.enter_context(closing(Testbed()))), root)


def _run_case(lab: Lab, case: str, deployments: dict[str, Deployment]) -> None:
    if case == report.SPEED:
        speed = as_unavailable()(experiments.speed)
        variants: dict[str, Callable[[str], float]] = {
            name: partial(speed, lab, deployment) for name, deployment in deployments.items()
        }
        lab.alternate(case, report.CASES[case], variants, partial(lab.results.put, case))
        return
    others: dict[str, Callable[[Deployment], dict[str, list[float]]]] = {
        report.SHARING: experiments.sharing,
        report.CALLER: experiments.caller,
        report.MOVE: partial(experiments.moves, times=lab.settings.rounds),
    }
    lab.say(f"{case} …")
    for name, deployment in deployments.items():
        try:
            with as_unavailable():
                for cell, samples in others[case](deployment).items():
                    lab.results.put(case, cell, name, samples)
        except Unavailable as error:
            lab.skip(case, report.CASES[case], name, str(error))


def measure(lab: Lab, cases: Sequence[str]) -> None:
    if os.geteuid() != 0:
        raise Unavailable("network namespaces need root: run this with sudo")
    need("ip", "nsenter", "nginx", "wrk")
    chosen = [case for case in report.CASES if case in cases]
    root = write_files(lab.folder / "www")
    with as_unavailable(), ExitStack() as stack:
        deployments = {}
        for name, kind in APPROACHES.items():
            lab.say(f"setting up: {name}")
            try:
                deployments[name] = _deploy(kind, root, stack)
            except Unavailable as error:
                for case in chosen:
                    lab.skip(case, report.CASES[case], name, str(error))
        for case in chosen:
            _run_case(lab, case, deployments)


PAGE = page.Page(report.NAME, list(report.CASES), measure, report.files)

if __name__ == "__main__":
    sys.exit(page.main(PAGE))
