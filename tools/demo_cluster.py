#!/usr/bin/env python3
"""One application file on one host, then on three: `make demo-cluster`.

examples/figure1/app.toml describes two Web, two App and one DB, of which Web cannot reach DB. A host is a network
namespace of the demo's own, on a bridge that nobody else sees. What is promised is checked; the exit status is 0 only
when all of it was so. Needs root, for namespaces that are joined by a bridge.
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


class Broken(Exception):
    """Something was not as promised; the text says what."""


def say(text: str) -> None:
    print(f"\n{BOLD}{text}{PLAIN}", flush=True)


def show(host: Host, words: Sequence[str]) -> None:
    print(f"  H{host.number}$ " + shlex.join(["appswitch", *words]), flush=True)


def indent(text: str) -> None:
    for line in text.splitlines():
        print("      " + line, flush=True)


def promise(kept: bool, text: str) -> None:
    if not kept:
        raise Broken(text)
    print(f"  ok: {text}", flush=True)


class Figure:
    """The application on some hosts, and what its clients see."""

    def __init__(self, lab: Hosts) -> None:
        self.hosts = list(lab)
        self._places: dict[str, str] = {}

    def up(self, parts: dict[Host, list[str]]) -> None:
        """Start these parts on these hosts, all at the same time. An empty list stands for all parts."""
        commands = [
            start(host, "app", "up", "-d", *(["--only", *keys] if keys else [])) for host, keys in parts.items()
        ]
        for host, command in zip(parts, commands, strict=True):
            finish(command)
            started = re.findall(r"(?m)^(\S+) +\* started, pid (\d+)", command.errors())
            self._places |= {pid: f"{name} on H{host.number}" for name, pid in started}

    def await_instances(self, **counts: int) -> None:
        """Wait until every host knows so many instances of these parts."""

        def count(host: Host, part: str) -> int:
            # A program may listen more than once: Redis has a socket for each family.
            return len({(row.get("host"), row["program"]) for row in host.services("shop", PORTS[part])})

        wait_until(
            lambda: all(count(host, part) == counts[part] for host in self.hosts for part in counts),
            lambda: f"{counts} in all tables:\n" + "".join(host.cli("services") for host in self.hosts),
            PATIENCE,
        )

    def curl(self, host: Host, path: str = "/") -> str:
        """What a browser on this host would show."""
        print(f"  H{host.number}$ curl {URL}{path}", flush=True)
        client = host.start([*CURL, URL + path], "curl", host.mode.program_owner)
        client.wait()
        return self.named(client.output() + client.errors())

    def named(self, text: str) -> str:
        """Show and return an answer, with the instances' names in the place of their process ids."""
        text = re.sub(r"\b(?:web|app) (\d+)", lambda match: self._places.get(match[1], match[0]), text)
        indent(text)
        return text

    def visit(self, host: Host) -> set[str]:
        """Visit until two Web and two App have answered. Returns the latter."""
        webs, apps, numbers = set[str](), set[str](), list[int]()
        while min(len(webs), len(apps)) < 2 and len(numbers) < 40:
            if not (answer := ANSWER.fullmatch(self.curl(host))):
                raise Broken("every answer comes through Web, App and DB")
            webs.add(answer[1])
            apps.add(answer[2])
            numbers.append(int(answer[3]))
        promise(len(webs) >= 2 and len(apps) >= 2, "two Web and two App have answered")
        promise(numbers == list(range(numbers[0], numbers[0] + len(numbers))), "one database has counted all visits")
        return apps

    def promises(self, web: Host, db: Host) -> None:
        """What holds wherever the parts run. `web` and `db`: hosts of those parts."""
        say("Requests are balanced. Web finds App, and App finds DB, on localhost:")
        self.visit(web)

        say("The file is strict, so a part reaches only what it needs:")
        promise("Permission denied" in self.curl(web, "/database"), "Web cannot reach DB")
        intruder = start(db, "app", "exec", "db", "--", *CURL, "http://localhost/")
        intruder.wait()
        indent(intruder.errors())
        promise(intruder.returncode == 7, "DB cannot reach Web")
        denied = "".join(map(finish, [start(host, "denials") for host in dict.fromkeys([web, db])]))
        promise(all(word in denied for word in ("shop/web", "6379", "shop/db")), "the switch says who was denied")

    def power_off(self, host: Host) -> None:
        print(f"  H{host.number}: power off", flush=True)
        host.kill()
        for pid in _processes(host):
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        self.hosts.remove(host)

    def down(self) -> None:
        say("The application stops:")
        for command in [start(host, "app", "down") for host in self.hosts]:
            finish(command)
        wait_until(lambda: not any(host.ask("ps") for host in self.hosts), lambda: "all parts to end", PATIENCE)


def _processes(host: Host) -> list[int]:
    """All that the demo has started on this host."""
    return pids_with_environment(f"APPSWITCH_RUN_DIR={host.run_dir}")


def start(host: Host, *words: str) -> Program:
    """Show an appswitch command, and start it on a host."""
    show(host, words)
    return host.start([str(APPSWITCH), *words], words[0], host.mode.program_owner)


def finish(command: Program) -> str:
    """Wait for a command that must succeed, show what it says, and return its output."""
    command.wait()
    indent(command.errors() + command.output())
    if command.returncode:
        raise Broken(f"`appswitch {command.label.partition('-')[2]}` ended with exit code {command.returncode}")
    return command.output()


def cli(host: Host, *words: str) -> str:
    return finish(start(host, *words))


@contextmanager
def hosts(count: int) -> Iterator[Hosts]:
    """Hosts that are gone afterwards, with their switches. Each has a copy of the example in its current folder."""
    made = Hosts(count, lambda person: APPSWITCH)
    try:
        for host in made:
            shutil.copytree(FIGURE, host.work, dirs_exist_ok=True, copy_function=shutil.copyfile)
        yield made
    except BaseException:
        made.at_once(lambda host: host.control("app", "down"))
        raise
    finally:
        made.close()


def on_one_host() -> None:
    say(f"One file describes the application, {FIGURE.relative_to(ROOT)}/app.toml:")
    indent((FIGURE / "app.toml").read_text().partition("\n\n")[2])
    say("First all of it runs on one host, H1:")
    with hosts(1) as lab:
        [one] = lab
        figure = Figure(lab)
        figure.up({one: []})
        cli(one, "services")
        figure.promises(web=one, db=one)
        figure.down()


def on_three_hosts() -> None:
    say("Now on three hosts. H1 begins a cluster; all that the others need is one string:")
    with hosts(3) as lab:
        one, two, three = lab
        cli(one, "up", "--node-interface", "eth0")
        token = cli(one, "token").strip()
        for command in [start(host, "up", "--join", token) for host in (two, three)]:
            finish(command)
        lab.await_members()
        cli(three, "members")
        say("The same file, with some parts on each host. Each waits for those that it needs:")
        figure = Figure(lab)
        figure.up({one: ["web"], two: ["web", "app"], three: ["db"]})
        figure.await_instances(web=4, app=2, db=1)
        cli(three, "services")
        figure.promises(web=one, db=three)

        say("App moves from H2 to H3. Its clients change nothing:")
        figure.up({three: ["app"]})
        finish(start(two, "app", "down", "app"))
        figure.await_instances(web=4, app=2, db=1)
        apps = figure.visit(two)
        promise(apps == {"app.1 on H3", "app.2 on H3"}, "App answers from its new host")

        say("H2 loses its power. The others give it up, and go on with what is left:")
        figure.power_off(two)
        wait_until(lambda: one.members("failed"), lambda: "H2 to be given up", PATIENCE)
        cli(one, "members")
        figure.await_instances(web=2, app=2, db=1)
        client = start(three, "run", "--", *CURL, "http://shop/")
        client.wait()
        answer = figure.named(client.output() + client.errors())
        promise(bool(re.match(r"web\.\d on H1, app\.\d on H3", answer)), "the remaining Web answers")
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
    except (Broken, AssertionError, subprocess.TimeoutExpired) as problem:
        print(f"\nNot as promised: {problem}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return 130
    except BrokenPipeError:
        # The reader of our output is gone; Python would complain once more at exit.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return 1
    print("\nAll as promised.")
    return 0


if __name__ == "__main__":
    sys.exit(main())
