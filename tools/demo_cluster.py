#!/usr/bin/env python3
"""`make check WHAT=demo-cluster`: runs one application file on one host, then on three.

examples/figure1/app.toml describes two Web, two App and one DB; Web may not reach DB. Each host is a network namespace
on a private bridge, so the demo needs root. It checks each result, and exits with 0 only if all checks pass.
"""

import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
sys.path.insert(0, str(ROOT / "tests"))

from support.hosts import PATIENCE, Host, Hosts  # noqa: E402  (the laboratory of the tests)
from support.program import Program, wait_until  # noqa: E402
from support.switch import pids_with_environment  # noqa: E402

APPSWITCH = Path(sys.executable).with_name("appswitch")
FIGURE = ROOT / "examples/figure1"
BOLD, PLAIN = ("\x1b[1m", "\x1b[0m") if sys.stdout.isatty() else ("", "")

URL = "http://shop.localhost:8000"
PORTS = {"web": 80, "app": 8080, "db": 6379}
CURL = ["curl", "--silent", "--show-error", "--max-time", "20"]
ANSWER = re.compile(r"(web\.\d on H\d), (app\.\d on H\d), visit (\d+)\n")


class CheckFailed(Exception):
    """A check of the demo failed."""


def heading(text: str) -> None:
    print(f"\n{BOLD}{text}{PLAIN}", flush=True)


def print_command(host: Host, args: Sequence[str]) -> None:
    print(f"  H{host.number}$ " + shlex.join(["appswitch", *args]), flush=True)


def print_indented(text: str) -> None:
    for line in text.splitlines():
        print("      " + line, flush=True)


def check(passed: bool, text: str) -> None:
    if not passed:
        raise CheckFailed(text)
    print(f"  ok: {text}", flush=True)


class Figure:
    """Starts, checks and stops the example application on a set of hosts."""

    def __init__(self, lab: Hosts) -> None:
        self.hosts = list(lab)
        self._names_by_pid: dict[str, str] = {}

    def up(self, parts: dict[Host, list[str]]) -> None:
        """Start these parts on these hosts, all at the same time. An empty list stands for all parts."""
        commands = [
            start(host, "app", "up", "-d", *(["--only", *keys] if keys else [])) for host, keys in parts.items()
        ]
        for host, command in zip(parts, commands, strict=True):
            finish(command)
            started = re.findall(r"(?m)^(\S+) +\* started, pid (\d+)", command.errors())
            self._names_by_pid |= {pid: f"{name} on H{host.number}" for name, pid in started}

    def await_instances(self, **counts: int) -> None:
        """Wait until every host's service table has the given number of instances of each part."""

        def count(host: Host, part: str) -> int:
            # A program may listen more than once: Redis has a socket for each family.
            return len({(row.get("host"), row["program"]) for row in host.services("shop", PORTS[part])})

        wait_until(
            lambda: all(count(host, part) == counts[part] for host in self.hosts for part in counts),
            lambda: f"{counts} in all tables:\n" + "".join(host.cli("services") for host in self.hosts),
            PATIENCE,
        )

    def curl(self, host: Host, path: str = "/") -> str:
        """Request `path` from this host, as a browser would. Print and return the response."""
        print(f"  H{host.number}$ curl {URL}{path}", flush=True)
        client = host.start([*CURL, URL + path], "curl", host.mode.program_owner)
        client.wait()
        return self.named(client.output() + client.errors())

    def named(self, text: str) -> str:
        """Print and return a response, with process ids replaced by instance names."""
        text = re.sub(r"\b(?:web|app) (\d+)", lambda match: self._names_by_pid.get(match[1], match[0]), text)
        print_indented(text)
        return text

    def visit(self, host: Host) -> set[str]:
        """Send requests until two Web and two App instances have answered. Return the names of the App instances."""
        webs, apps, numbers = set[str](), set[str](), list[int]()
        while min(len(webs), len(apps)) < 2 and len(numbers) < 40:
            if not (answer := ANSWER.fullmatch(self.curl(host))):
                raise CheckFailed("every answer comes through Web, App and DB")
            webs.add(answer[1])
            apps.add(answer[2])
            numbers.append(int(answer[3]))
        check(len(webs) >= 2 and len(apps) >= 2, "two Web and two App have answered")
        check(numbers == list(range(numbers[0], numbers[0] + len(numbers))), "one database has counted all visits")
        return apps

    def check_behaviour(self, web: Host, db: Host) -> None:
        """Check load balancing and access control. `web` and `db` are hosts that run those parts."""
        heading("Requests are balanced. Web finds App, and App finds DB, on localhost:")
        self.visit(web)

        heading("The file is strict, so a part reaches only what it needs:")
        check("Permission denied" in self.curl(web, "/database"), "Web cannot reach DB")
        intruder = start(db, "app", "exec", "db", "--", *CURL, "http://localhost/")
        intruder.wait()
        print_indented(intruder.errors())
        check(intruder.returncode == 7, "DB cannot reach Web")
        denied = "".join(map(finish, [start(host, "denials") for host in dict.fromkeys([web, db])]))
        check(all(word in denied for word in ("shop/web", "6379", "shop/db")), "the switch says who was denied")

    def power_off(self, host: Host) -> None:
        print(f"  H{host.number}: power off", flush=True)
        host.kill()
        for pid in _processes(host):
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        self.hosts.remove(host)

    def down(self) -> None:
        heading("The application stops:")
        for command in [start(host, "app", "down") for host in self.hosts]:
            finish(command)
        wait_until(lambda: not any(host.ask("ps") for host in self.hosts), lambda: "all parts to end", PATIENCE)


def _processes(host: Host) -> list[int]:
    """Return the pids of all processes that the demo has started on this host."""
    return pids_with_environment(f"APPSWITCH_RUN_DIR={host.run_dir}")


def start(host: Host, *args: str) -> Program:
    """Print an appswitch command, and start it on a host."""
    print_command(host, args)
    return host.start([str(APPSWITCH), *args], args[0], host.mode.program_owner)


def finish(command: Program) -> str:
    """Wait for a command that must succeed, then print and return its output."""
    command.wait()
    print_indented(command.errors() + command.output())
    if command.returncode:
        raise CheckFailed(f"`appswitch {command.label.partition('-')[2]}` ended with exit code {command.returncode}")
    return command.output()


def cli(host: Host, *args: str) -> str:
    return finish(start(host, *args))


@contextmanager
def hosts(count: int) -> Iterator[Hosts]:
    """Create temporary hosts, each with a copy of the example in its working directory."""
    lab = Hosts(count, lambda person: APPSWITCH)
    try:
        for host in lab:
            shutil.copytree(FIGURE, host.work, dirs_exist_ok=True, copy_function=shutil.copyfile)
        yield lab
    except BaseException:
        lab.at_once(lambda host: host.control("app", "down"))
        raise
    finally:
        lab.close()


def on_one_host() -> None:
    heading(f"One file describes the application, {FIGURE.relative_to(ROOT)}/app.toml:")
    print_indented((FIGURE / "app.toml").read_text().partition("\n\n")[2])
    heading("First all of it runs on one host, H1:")
    with hosts(1) as lab:
        [one] = lab
        figure = Figure(lab)
        figure.up({one: []})
        cli(one, "services")
        figure.check_behaviour(web=one, db=one)
        figure.down()


def on_three_hosts() -> None:
    heading("Now on three hosts. H1 begins a cluster; all that the others need is one string:")
    with hosts(3) as lab:
        one, two, three = lab
        cli(one, "up", "--node-interface", "eth0", "--unencrypted")  # so that the demo needs no WireGuard
        token = cli(one, "token").strip()
        for command in [start(host, "up", "--join", token) for host in (two, three)]:
            finish(command)
        lab.await_members()
        cli(three, "members")
        heading("The same file, with some parts on each host. Each waits for those that it needs:")
        figure = Figure(lab)
        figure.up({one: ["web"], two: ["web", "app"], three: ["db"]})
        figure.await_instances(web=4, app=2, db=1)
        cli(three, "services")
        figure.check_behaviour(web=one, db=three)

        heading("App moves from H2 to H3. Its clients change nothing:")
        figure.up({three: ["app"]})
        finish(start(two, "app", "down", "app"))
        figure.await_instances(web=4, app=2, db=1)
        apps = figure.visit(two)
        check(apps == {"app.1 on H3", "app.2 on H3"}, "App answers from its new host")

        heading("H2 loses its power. The others give it up, and go on with what is left:")
        figure.power_off(two)
        wait_until(lambda: one.members("failed"), lambda: "H2 to be given up", PATIENCE)
        cli(one, "members")
        figure.await_instances(web=2, app=2, db=1)
        client = start(three, "run", "--", *CURL, "http://shop/")
        client.wait()
        answer = figure.named(client.output() + client.errors())
        check(bool(re.match(r"web\.\d on H1, app\.\d on H3", answer)), "the remaining Web answers")
        figure.down()


def main() -> int:
    if os.geteuid() != 0:
        print("The hosts of this demo are network namespaces on a bridge: run it as root.", file=sys.stderr)
        return 1
    for tool in ("ip", "nsenter", "curl", "redis-server"):
        if not shutil.which(tool, path="/usr/sbin:/sbin:/usr/bin:/bin:/usr/local/bin"):
            print(f"This demo needs {tool}, and could not install it: see above.", file=sys.stderr)
            return 1
    try:
        on_one_host()
        on_three_hosts()
    except (CheckFailed, AssertionError, subprocess.TimeoutExpired) as problem:
        print(f"\nNot as promised: {problem}", file=sys.stderr)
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
