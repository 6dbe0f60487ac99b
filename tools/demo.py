#!/usr/bin/env python3
"""`make demo`: shows naming, access control and load balancing with real programs.

Two web servers and some clients run under a private switch (the AppSwitch daemon) with a temporary run directory. The
demo checks each result, and exits with 0 only if all checks pass.
"""

import json
import os
import shlex
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

APPSWITCH = Path(sys.executable).with_name("appswitch")
TIMEOUT = 300.0
BOLD, PLAIN = ("\x1b[1m", "\x1b[0m") if sys.stdout.isatty() else ("", "")


class CheckFailed(Exception):
    """A check of the demo failed."""


def heading(text: str) -> None:
    print(f"\n{BOLD}{text}{PLAIN}", flush=True)


def print_command(argv: list[str], ending: str = "") -> None:
    print("  $ " + shlex.join(["appswitch", *argv]) + ending, flush=True)


def print_indented(text: str) -> None:
    for line in text.splitlines():
        print("    " + line, flush=True)


def appswitch(*argv: str) -> subprocess.CompletedProcess[str]:
    """Run an appswitch command to completion, and print it with its output."""
    print_command(list(argv))
    result = subprocess.run(
        [APPSWITCH, *argv], stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=TIMEOUT
    )
    print_indented(result.stdout + result.stderr)
    return result


def check(passed: bool, text: str) -> None:
    if not passed:
        raise CheckFailed(text)
    print(f"  ok: {text}", flush=True)


class Web:
    """A Python web server named web, serving one line of text."""

    def __init__(self, number: int, directory: Path) -> None:
        (directory / "index.html").write_text(f"hello from web server {number}\n")
        argv = ["run", "--name", "web", "--tag", "group=1", "--balance", "round-robin"]
        argv += ["--", "python3", "-m", "http.server", "80"]
        print_command(argv, " &")
        self._log = directory.with_suffix(".log")
        with self._log.open("w") as log:
            self._process = subprocess.Popen(
                [APPSWITCH, *argv], cwd=directory, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    def await_instances(self, count: int) -> None:
        """Wait until the service table has at least `count` instances of web."""
        deadline = time.monotonic() + TIMEOUT
        while True:
            if self._process.poll() is not None:
                raise CheckFailed(f"the web server ended by itself:\n{self._log.read_text()}")
            result = subprocess.run(
                [APPSWITCH, "services", "-o", "json"], capture_output=True, text=True, timeout=TIMEOUT
            )
            if result.returncode == 0:
                rows = [row for row in json.loads(result.stdout) if (row["name"], row["port"]) == ("web", 80)]
                if len(rows) >= count:
                    return
            if time.monotonic() > deadline:
                raise CheckFailed(f"web does not serve after {TIMEOUT:g} s:\n{self._log.read_text()}{result.stderr}")
            time.sleep(0.02)

    def stop(self) -> None:
        self._process.terminate()
        self._process.wait(TIMEOUT)


def clean_up(run_dir: Path) -> None:
    """Stop the switch if it is still up. Print nothing, because standard output may be closed."""
    if run_dir.exists():
        subprocess.run([APPSWITCH, "down", "--force"], capture_output=True, timeout=TIMEOUT)


def diagnose() -> None:
    """Print the problems that `appswitch doctor` finds, with their fixes."""
    done = subprocess.run([APPSWITCH, "doctor", "-o", "json"], capture_output=True, text=True, timeout=TIMEOUT)
    problems = [row for row in json.loads(done.stdout or "[]") if row["state"] == "problem"]
    for text, fix in dict.fromkeys((row["text"], row["mend"]) for row in problems):
        print(f"\n`appswitch doctor` found a problem: {text}" + (f"\nFix: {fix}" if fix else ""), file=sys.stderr)
    print(done.stderr, end="", file=sys.stderr)


def demo(base: Path, cleanup: ExitStack) -> None:
    curl = ["--", "curl", "--silent", "--show-error", "--max-time", "60", "http://web/"]
    sites = [base / f"site{number}" for number in (1, 2)]
    for site in sites:
        site.mkdir()

    heading("A web server gets a name, an address and port 80 of its own. No root, no daemon, no container:")
    first = Web(1, sites[0])
    cleanup.callback(first.stop)
    first.await_instances(1)
    appswitch("services")

    heading("A client of the same group finds it by name:")
    answer = appswitch("run", "--tag", "group=1", *curl)
    check(answer.stdout == "hello from web server 1\n", "curl has the page")

    heading("A client of another group does not get in, and the switch says why:")
    refused = appswitch("run", "--tag", "group=2", *curl)
    check(refused.returncode == 7, "curl could not connect (its exit code 7)")
    denials = appswitch("denials")
    check("web" in denials.stdout and "group" in denials.stdout, "the denial names the service and the rule")

    heading("The same name and port again: a second instance, and the switch balances between the two:")
    second = Web(2, sites[1])
    cleanup.callback(second.stop)
    second.await_instances(2)
    answers = [appswitch("run", "--tag", "group=1", *curl).stdout for _ in range(4)]
    check(sorted(set(answers)) == [f"hello from web server {n}\n" for n in (1, 2)], "both servers answered")

    heading("What runs, and what it serves:")
    check(appswitch("ps").stdout.count("web") >= 2, "both servers are listed")
    check(appswitch("services").stdout.count("web") >= 2, "so are their services")

    heading("The programs end, then the switch:")
    first.stop()
    second.stop()
    check(appswitch("down").returncode == 0, "the switch is down")
    check(not Path(os.environ["APPSWITCH_RUN_DIR"]).exists(), "nothing is left of it")


def main() -> int:
    with tempfile.TemporaryDirectory(prefix="as-demo-", dir="/tmp") as temporary, ExitStack() as cleanup:
        base = Path(temporary)
        run_dir = base / "run"
        os.environ["APPSWITCH_RUN_DIR"] = str(run_dir)
        for variable in ("http_proxy", "all_proxy", "ALL_PROXY"):
            os.environ.pop(variable, None)
        cleanup.callback(clean_up, run_dir)
        try:
            demo(base, cleanup)
        except (CheckFailed, subprocess.TimeoutExpired) as problem:
            print(f"\nNot as promised: {problem}", file=sys.stderr)
            diagnose()
            return 1
        except KeyboardInterrupt:
            return 130
        except BrokenPipeError:
            # Our output pipe is closed. Redirect it, or Python would report the error again when it flushes at exit.
            os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
            return 1
    print("\nAll as promised.")
    return 0


if __name__ == "__main__":
    sys.exit(main())
