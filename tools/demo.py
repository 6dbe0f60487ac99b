#!/usr/bin/env python3
"""`make demo`: shows names, a firewall, two copies of an application and an allow list with real programs.

They run under a private switch with a temporary run directory, and no traffic leaves this host. The demo checks each
result, and exits with 0 only if all checks pass.
"""

import json
import os
import shlex
import shutil
import socket
import struct
import subprocess
import sys
import tempfile
import threading
import time
from contextlib import ExitStack
from pathlib import Path

APPSWITCH = Path(sys.executable).with_name("appswitch")
TIMEOUT = 300.0
CURL = ["curl", "-sS"]
BOLD, PLAIN = ("\x1b[1m", "\x1b[0m") if sys.stdout.isatty() else ("", "")


class CheckFailed(Exception):
    """A check of the demo failed."""


def heading(text: str) -> None:
    print(f"\n{BOLD}{text}{PLAIN}", flush=True)


def print_command(argv: list[str], ending: str = "") -> None:
    print("  $ " + shlex.join(argv) + ending, flush=True)


def print_indented(text: str) -> None:
    for line in text.splitlines():
        print("    " + line, flush=True)


def run(*argv: str) -> subprocess.CompletedProcess[str]:
    """Run a command to completion, and print it with its output."""
    print_command(list(argv))
    command = [APPSWITCH if argv[0] == "appswitch" else argv[0], *argv[1:]]
    result = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=TIMEOUT)
    print_indented(result.stdout + result.stderr)
    return result


def appswitch(*argv: str) -> subprocess.CompletedProcess[str]:
    return run("appswitch", *argv)


def check(passed: bool, text: str) -> None:
    if not passed:
        raise CheckFailed(text)
    print(f"  ok: {text}", flush=True)


class Web:
    """A Python web server named web, serving one line of text."""

    def __init__(self, number: int, directory: Path) -> None:
        (directory / "index.html").write_text(f"hello from web server {number}\n")
        argv = ["run", "--name", "web", "--tag", "group=shop", "--", "python3", "-m", "http.server", "80"]
        print_command(["appswitch", *argv], " &")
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


class Resolver:
    """A DNS server on loopback that stands in for the internet's. It has one address for every name."""

    ADDRESS = "203.0.113.7"

    def __init__(self) -> None:
        self.queries: list[bytes] = []
        self._socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self._socket.bind(("127.0.0.1", 0))
        self.port = self._socket.getsockname()[1]
        threading.Thread(target=self._serve, daemon=True).start()

    def _serve(self) -> None:
        record = struct.pack("!HHHIH", 0xC00C, 1, 1, 60, 4) + socket.inet_aton(self.ADDRESS)
        while True:
            query, client = self._socket.recvfrom(4096)
            self.queries.append(query)
            question = query[12 : query.index(0, 12) + 5]
            wants_ipv4 = question.endswith(b"\0\1\0\1")
            header = query[:2] + struct.pack("!5H", 0x8180, 1, wants_ipv4, 0, 0)
            self._socket.sendto(header + question + record * wants_ipv4, client)


def free_port() -> int:
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return probe.getsockname()[1]


def stop_copy(folder: Path) -> None:
    subprocess.run([APPSWITCH, "app", "down", "--file", folder], capture_output=True, timeout=TIMEOUT)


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


def show_names(base: Path, cleanup: ExitStack) -> None:
    heading("1. Two servers get one name, and each its own port 80. The first `run` starts a switch in the background:")
    servers = []
    for number in (1, 2):
        (site := base / f"site{number}").mkdir()
        servers.append(server := Web(number, site))
        cleanup.callback(server.stop)
        server.await_instances(number)

    heading("A client of the same group finds them by name, and its connections take turns between them:")
    answers = appswitch("run", "--tag", "group=shop", "--", *CURL, "http://web/", "http://web/").stdout.splitlines()
    check(sorted(answers) == [f"hello from web server {number}" for number in (1, 2)], "both servers answered")

    heading("A client of another group is denied, and the switch says why:")
    denied = appswitch("run", "--name", "guest", "--tag", "group=guests", "--", *CURL, "http://web/")
    check(denied.returncode == 7, "curl could not connect")
    check("share no value" in appswitch("denials").stdout, "the denial names the rule")
    for server in servers:
        server.stop()


def show_copies(base: Path) -> None:
    port = free_port()
    app_toml = f'[web]\nrun = "python3 -m http.server {port}"\nopen = {port}\n'
    heading("2. Two folders, shop and fix, have the same app.toml:")
    print_indented(app_toml)

    heading("Each copy has its own localhost, so both listen on the same port:")
    names = ("shop", "fix")
    with ExitStack() as copies:
        for name in names:
            (folder := base / name).mkdir()
            (folder / "app.toml").write_text(app_toml)
            (folder / "index.html").write_text(f"hello from {name}\n")
            copies.callback(stop_copy, folder)
            check(appswitch("app", "up", "-d", "--file", name).returncode == 0, f"{name} is up")
        answers = run(*CURL, *(f"http://{name}.localhost:{port}/" for name in names)).stdout.splitlines()
        check(answers == [f"hello from {name}" for name in names], "each link leads to its own copy")


def show_allow_list(resolver: Resolver) -> None:
    heading("3. An allow list limits the outside names that resolve. A local DNS server stands in for the internet:")
    status = subprocess.run([APPSWITCH, "status", "-o", "json"], capture_output=True, text=True, timeout=TIMEOUT)
    if any(row["feature"] == "landlock" for row in json.loads(status.stdout)["missing"]):
        print("  skipped: allow lists need Landlock (Linux 6.7), which this kernel lacks", flush=True)
        return
    confined = ["run", "--name", "build", "--egress-allow", "packages.example", "--"]
    allowed = appswitch(*confined, "getent", "hosts", "packages.example")
    check(resolver.ADDRESS in allowed.stdout, "the listed name resolves")
    check(appswitch(*confined, *CURL, "http://tracker.example/").returncode == 6, "another name does not")
    check(not any(b"tracker" in query for query in resolver.queries), "its query never reached the DNS server")
    denials = appswitch("denials", "--filter", "client=build").stdout
    check("--egress-allow tracker.example" in denials, "the denial names the option that would allow it")


def demo(base: Path, cleanup: ExitStack) -> None:
    resolver = Resolver()
    os.environ["APPSWITCH_RESOLVER"] = f"127.0.0.1:{resolver.port}"
    os.environ["XDG_STATE_HOME"] = str(base / "state")  # for the applications' logs
    os.chdir(base)
    show_names(base, cleanup)
    show_copies(base)
    show_allow_list(resolver)

    heading("The programs have ended, so the switch can stop:")
    check(appswitch("down").returncode == 0, "the switch is down")


def main() -> int:
    if shutil.which("curl") is None:
        print("The demo needs curl: install it (on Debian, `sudo apt-get install curl`).", file=sys.stderr)
        return 1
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
            print(f"\nThis check failed: {problem}", file=sys.stderr)
            diagnose()
            return 1
        except KeyboardInterrupt:
            return 130
        except BrokenPipeError:
            # Our output pipe is closed. Redirect it, or Python would report the error again when it flushes at exit.
            os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
            return 1
    print("\nAll checks passed. To try it yourself, follow docs/tutorial.md.")
    return 0


if __name__ == "__main__":
    sys.exit(main())
