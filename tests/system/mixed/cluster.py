"""Three real hosts and their outside, which the operations change and the checks observe."""

import json
import os
import resource
import signal
import subprocess
from collections import defaultdict
from collections.abc import Callable, Collection, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import Any

from support.internet import Internet
from support.modes import Person
from support.program import DEADLINE, Program, wait_until
from support.switch import pids_with_environment
from system.mixed.actors import Actor
from system.mixed.model import ADMIN, GATEWAYS, HOSTS, PORT, SITES, VISITOR

_OUTSIDE_ADDRESSES = {SITES[0]: "203.0.113.4", SITES[1]: "2001:db8::6", VISITOR: "203.0.113.9"}
#: Seconds for which a program tries to start on a host without descriptors, before the history continues.
_START_ATTEMPT = 3.0


class Cluster:
    """`cleanup` ends all that it starts."""

    def __init__(self, command: Callable[[Person], Path], python: str, folder: Path, cleanup: ExitStack) -> None:
        self.folder = folder
        self.network = Internet(command, len(HOSTS))
        cleanup.callback(self.network.close)
        self.hosts = dict(zip(HOSTS, self.network, strict=True))
        #: The host of every address that one has had.
        self.host_at = {address: name for name in HOSTS for address in self._addresses_of(name)}
        self.actors: dict[str, Actor] = {}
        #: The number that `appswitch ps` shows for each pid.
        self.numbers: dict[int, int] = {}
        #: The command of each part in each host's app.toml.
        self.parts: dict[str, dict[str, list[str]]] = defaultdict(dict)
        #: The hosts that have been changed since the last check.
        self.changed: set[str] = set()
        #: Closing this ends the current outage.
        self.outage = ExitStack()
        self.probe_count = 0
        self._python = python
        self._cleanup = cleanup
        cleanup.callback(self._stop_applications)
        cleanup.enter_context(self.outage)
        for id_, address in _OUTSIDE_ADDRESSES.items():
            self._start_outside(id_, address)

    def up(self, is_secure: bool) -> None:
        def options(name: str) -> list[str]:
            roles = ["--gateway", "eth0", "--egress-gateway"] if name in GATEWAYS else []
            return ["--node-interface", "eth0", "--node-name", name, *roles]

        self.command(ADMIN, "up", *options(ADMIN), *(["--secure"] if is_secure else []))
        token = self.hosts[ADMIN].token()
        self.network.at_once(lambda name: self.command(name, "up", "--join", token, *options(name)), HOSTS[1:])

    # Commands.

    def command(self, host: str, *words: str, statuses: Collection[int] = (0,)) -> None:
        self.changed.add(host)
        done = self.hosts[host].control(*words)
        report = f"`appswitch {' '.join(words)}` on {host} exited with {done.returncode}:\n{done.stderr}{done.stdout}"
        assert done.returncode in statuses, report
        assert "Traceback" not in done.stderr, report

    def listing(self, host: str, command: str) -> Any:
        """Return a command's JSON. It is repeated, because a busy machine can make the command give up."""
        attempts = []

        def succeeds() -> bool:
            attempts.append(self.hosts[host].control(command, "-o", "json"))
            assert "Traceback" not in attempts[-1].stderr, attempts[-1].stderr
            return attempts[-1].returncode == 0

        wait_until(succeeds, lambda: f"`appswitch {command}` on {host}: {attempts[-1].stderr}")
        return json.loads(attempts[-1].stdout)

    def number_of(self, host: str, id_: str) -> int:
        pid = self.actors[id_].pid
        if pid not in self.numbers:
            self.numbers |= {row["pid"]: row["id"] for row in self.listing(host, "ps")}
        assert self.numbers.get(pid), f"the switch of {host} does not serve {id_}"
        return self.numbers[pid]

    def check_log(self, host: str) -> None:
        text = (self.hosts[host].run_dir / "switch.log").read_text(errors="replace")
        assert "Traceback" not in text, f"the log of {host} has a {text[text.index('Traceback') :][:3000]}"

    # Programs.

    def new_actor(self, id_: str, address: str, port: int) -> Actor:
        self.actors[id_] = Actor(self._python, self.folder, id_, address, port)
        self._cleanup.callback(self.actors[id_].close)
        return self.actors[id_]

    def run(self, host: str, actor: Actor, options: Sequence[str]) -> None:
        self.changed.add(host)
        program = self.hosts[host].run(actor.argv, options=options)
        assert _starts(actor, program), f"{actor.id} has not started: {program}"

    def try_to_run(self, host: str, actor: Actor, options: Sequence[str]) -> None:
        """Start a program that may wait or be refused until the outage ends. A refused one is then started again."""
        program = self.hosts[host].run(actor.argv, options=options)
        actor.has_started(_START_ATTEMPT)

        def finish() -> None:
            if not _starts(actor, program):
                assert "Traceback" not in program.errors(), str(program)
                self.run(host, actor, options)

        earlier = self.outage.pop_all()  # those steps must come first
        self.outage.callback(finish)
        self.outage.enter_context(earlier)

    def kill(self, host: str, pid: int) -> None:
        self.changed.add(host)
        os.kill(pid, signal.SIGKILL)
        wait_until(partial(has_exited, pid), lambda: f"the end of process {pid}")

    def _start_outside(self, id_: str, address: str) -> None:
        self.network.add_address(address)
        self.network.records[id_] = [address]
        actor = self.new_actor(id_, address, PORT)
        process = self._cleanup.enter_context(subprocess.Popen([*self.network.outside.enter(), *actor.argv]))
        self._cleanup.callback(process.kill)
        assert actor.has_started(DEADLINE)

    def _stop_applications(self) -> None:
        for host in self.parts:
            self.hosts[host].control("app", "down")

    # Failures.

    def pids_of(self, host: str, role: str) -> list[int]:
        """Return the switch's processes of one role, once it has any."""

        def look() -> list[int]:
            processes = self.listing(host, "status")["processes"]
            return [each["pid"] for each in processes if each["role"].startswith(role) and not has_exited(each["pid"])]

        return wait_until(look, lambda: f"a {role} on {host}")

    def exhaust_descriptors(self, host: str, role: str, spare: int) -> None:
        """Let the processes of a role open only `spare` more files, until the outage ends."""
        for pid in self.pids_of(host, role):
            with suppress(ProcessLookupError, FileNotFoundError):  # an idle worker exits
                used = set(map(int, os.listdir(f"/proc/{pid}/fd")))
                free = sorted(set(range(len(used) + spare + 1)) - used)
                limits = resource.prlimit(pid, resource.RLIMIT_NOFILE)
                resource.prlimit(pid, resource.RLIMIT_NOFILE, (free[spare], limits[1]))
                self.outage.callback(self._restore_limits, host, free[spare], limits)

    def _restore_limits(self, host: str, lowered: int, limits: tuple[int, int]) -> None:
        """Raise a lowered limit again, also in the processes that have inherited it."""
        for pid in pids_with_environment(f"APPSWITCH_RUN_DIR={self.hosts[host].run_dir}"):
            with suppress(ProcessLookupError, PermissionError):
                if resource.prlimit(pid, resource.RLIMIT_NOFILE)[0] == lowered:
                    resource.prlimit(pid, resource.RLIMIT_NOFILE, limits)

    def change_address(self, name: str) -> None:
        host = self.hosts[name]
        address = f"{host.address.rpartition('.')[0]}.{len(self.host_at)}"
        default_route = host.namespace.ip("route show default").strip()
        host.namespace.ip_batch(
            f"addr del {host.address}/24 dev eth0", f"addr add {address}/24 dev eth0", f"route replace {default_route}"
        )
        host.addresses[0] = address
        self.host_at[address] = name
        self.changed.add(name)

    def _addresses_of(self, name: str) -> list[str]:
        [device] = json.loads(self.hosts[name].namespace.ip("-json addr show dev eth0"))
        return [entry["local"] for entry in device["addr_info"] if entry["scope"] == "global"]


def has_exited(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2].startswith("Z")
    except FileNotFoundError, ProcessLookupError:
        return True


def _starts(actor: Actor, program: Program) -> bool:
    wait_until(lambda: actor.has_started(1) or program.returncode is not None, lambda: f"the start of {program}")
    return actor.has_started()
