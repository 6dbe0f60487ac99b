"""`make bench WHAT=all`: runs every job that writes into docs/results, and continues after a failure."""

import contextlib
import os
import shlex
import signal
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from pathlib import Path

from .harness import machine
from .harness.paths import RESULTS_DIR, ROOT

BENCHMARKS = (
    "workloads",
    "streams",
    "busy",
    "datagrams",
    "host",
    "udp",
    "kernel",
    "fast-paths",
    "cluster",
    "failover",
    "secure",
    "gateway",
    "approaches",
    "sandbox",
    "forward",
    "commands",
    "containers",
    "app-docker",
    "kubernetes",
    "detection",
    "fleet",
    "pressure",
    "scale",
    "signing",
)
#: These jobs of `make check` install many packages, so they come after everything that measures speed.
CHECKS = ("compat", "suites", "suites-projects")
TIME_LIMIT, GRACE = 3600.0, 180.0
"""The seconds that a step may take, and those that it then has to clean up."""


def run_all(steps: Mapping[str, Sequence[str]], logs: Path, time_limit: float = TIME_LIMIT) -> int:
    """Run each command with its output in a log file, and print a summary. Return 1 if one of them failed."""
    logs.mkdir(parents=True, exist_ok=True)
    summary, failed = [], []
    try:
        for name, argv in steps.items():
            log, started_at = logs / f"{name}.log", time.monotonic()
            print(f"{time.strftime('%H:%M')} {name}, with its output in {log}", flush=True)
            problem = _run(argv, log, time_limit)
            outcome = f"FAILED ({problem}): see {log}" if problem else "ok"
            summary.append(f"{name:<18}{(time.monotonic() - started_at) / 60:5.1f} min  {outcome}")
            if problem:
                failed.append(name)
                print(summary[-1], flush=True)
    finally:
        print("", *summary, sep="\n")
    if failed:
        print("\nThe sections of the failed steps may be old or incomplete. To repeat those steps:")
        print(*(shlex.join(steps[name]) for name in failed), sep="\n")
    return 1 if failed else 0


def _run(argv: Sequence[str], log: Path, time_limit: float) -> str:
    """Run a command, and return why it failed, or "" if it succeeded."""
    with log.open("wb") as out:
        step = subprocess.Popen(argv, cwd=ROOT, stdin=subprocess.DEVNULL, stdout=out, stderr=out, process_group=0)
    try:
        code = step.wait(time_limit)
    except subprocess.TimeoutExpired:
        return "time limit"
    finally:
        for number in (signal.SIGINT, signal.SIGKILL):
            if step.poll() is None:
                os.killpg(step.pid, number)
                with contextlib.suppress(subprocess.TimeoutExpired):
                    step.wait(GRACE)
    return f"exit code {code}" if code else ""


def main() -> int:
    if os.geteuid() != 0:
        sys.exit("bench: most benchmarks create network namespaces: run this with sudo")
    if machine.commit().endswith(machine.DIRTY):
        sys.exit("bench: the pages would not match any commit: commit or stash the changes outside docs/ first")
    # A background job inherits an ignored SIGINT, and would pass that on to the steps.
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.default_int_handler)
    steps = {name: ["make", "bench", f"WHAT={name}"] for name in BENCHMARKS}
    steps |= {name: ["make", "check", f"WHAT={name}"] for name in CHECKS}
    try:
        return run_all(steps, RESULTS_DIR / "logs")
    except KeyboardInterrupt:
        return 130


if __name__ == "__main__":
    sys.exit(main())
