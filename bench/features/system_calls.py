"""Counts the workers' system calls for one new local connection from wrk to nginx: `make bench WHAT=system-calls`.

The client and the server have different workers. The counts come from perf, which hardly slows the workers down.
"""

import re
import tempfile
from collections import Counter
from pathlib import Path

from ..harness import machine
from ..harness.lab import QUICK, Lab
from ..harness.procs import Procs
from ..host import web

VARIANTS = {"AppSwitch": "", "without cached checks": "cached-checks"}
#: Calls that happen less often than this for each connection are only included in the total.
_MIN_SHOWN = 0.05


def count(lab: Lab, without: str) -> Counter[str]:
    """Return how often the workers make each system call for 100 connections."""
    with lab.switch(without=without, options=["--workers", "2"]) as switch:
        argv = switch.run(*web.nginx(lab, f"calls-{without}", "80", workers=1), name=web.SERVICE)
        server = lab.procs.spawn(argv, env=switch.env)
        switch.wait_service(web.SERVICE, server)
        client = switch.run(*web.wrk(lab, web.SERVICE, keep_alive=False))
        lab.procs.run(client, env=switch.env)  # this starts the second worker
        workers = ",".join(str(pid) for pid, role in switch.pids().items() if role.startswith("worker"))
        report = lab.folder / "calls.txt"
        perf = ["perf", "stat", "-x,", "-o", str(report), "-e", "syscalls:sys_enter_*", "-p", workers, "--"]
        connections = web.parse_count(lab.procs.run([*perf, *client], env=switch.env))
        lab.procs.stop(server)
    calls = re.findall(r"^(\d+),,syscalls:sys_enter_(\w+),", report.read_text(), re.MULTILINE)
    return Counter({name: round(100 * int(times) / connections) for times, name in calls})


def main() -> None:
    print(", ".join(machine.describe().values()))
    with tempfile.TemporaryDirectory() as folder, Procs() as procs:
        Path(folder).chmod(0o755)
        lab = Lab(procs, Path(folder), QUICK)
        for label, without in VARIANTS.items():
            calls = count(lab, without)
            shown = (f"{name} {times / 100:.1f}" for name, times in calls.most_common() if times >= 100 * _MIN_SHOWN)
            print(f"{label}: {calls.total() / 100:.1f} ({', '.join(shown)})")


if __name__ == "__main__":
    main()
