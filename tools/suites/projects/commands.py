"""Runs tests that are commands, several at once, and records their outcomes in the format of runner.py.

    python commands.py PLAN RESULTS SECONDS AT_ONCE

PLAN is a JSON list of `Command`s. Each runs in an empty directory, and is killed with its children after SECONDS.
This file uses only the standard library.
"""

import contextlib
import json
import os
import re
import select
import signal
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

MAX_OUTPUT = 6000
"""The number of characters at the end of a test's output that are recorded."""


class Command(NamedTuple):
    """A test, which passes if it exits with 0 and does not report a skip in the Test Anything Protocol."""

    test: str
    argv: list[str]
    environment: dict[str, str]


def run(command: Command, limit: float, cancelled: int) -> dict[str, object]:
    """Run one test and return its row. The test is killed early if the descriptor `cancelled` becomes readable."""
    started = time.monotonic()
    with tempfile.TemporaryDirectory(dir=".") as directory, tempfile.TemporaryFile() as log:
        process = subprocess.Popen(
            command.argv, env=os.environ | command.environment, cwd=directory, stdout=log, stderr=log, process_group=0
        )
        pidfd = os.pidfd_open(process.pid)
        ended = pidfd in select.select([pidfd, cancelled], [], [], limit)[0]
        os.close(pidfd)
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        status = process.wait()
        log.seek(0)
        output = log.read().decode(errors="replace")
    if not ended:
        outcome = "hung"
    elif re.search(r"^(ok |1\.\.0 ).*# skip", output, re.IGNORECASE | re.MULTILINE):
        outcome = "skipped"
    else:
        outcome = "failed" if status else "passed"
    seconds = round(time.monotonic() - started, 3)
    return {"id": command.test, "outcome": outcome, "seconds": seconds, "told": output[-MAX_OUTPUT:]}


def main() -> None:
    plan, results, limit, at_once = sys.argv[1:]
    commands = [Command(*fields) for fields in json.loads(Path(plan).read_text())]
    cancelled = os.eventfd(0)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    pool = ThreadPoolExecutor(int(at_once))
    try:
        with open(results, "a", buffering=1) as file:
            for row in pool.map(lambda command: run(command, float(limit), cancelled), commands):
                print(json.dumps(row), file=file)
            print(json.dumps({"over": True}), file=file)
    finally:
        os.eventfd_write(cancelled, 1)
        pool.shutdown(cancel_futures=True)


if __name__ == "__main__":
    main()
