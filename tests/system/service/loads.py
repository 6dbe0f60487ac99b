"""Programs that do all that programs do (src/load.py), while something is done to their switch."""

import contextlib
import json
import os
import re
import shutil
import socket
import subprocess
import threading
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from appswitch.control import wire
from support.ports import quiet_ports
from support.program import DEADLINE, Program, wait_until
from support.switch import Switch
from system.service.acting import SOURCES

#: The processes that hold the programs' descriptors.
_HOLDERS = ("supervisor", "keeper")
#: Seconds between two passers, unless they hurry.
_PAUSE = 0.3


def status(switch: Switch) -> dict[str, Any]:
    """Asked without the time that a command takes; again when the supervisor ended before it could answer."""
    while True:
        with socket.socket(socket.AF_UNIX) as sock:
            sock.settimeout(DEADLINE)
            sock.connect(str(switch.run_dir / "control.sock"))
            try:
                wire.send(sock, {"op": "status"})
                found: dict[str, Any] = wire.receive(sock)["result"]
                # Until the switch has closed its end, which would be counted among its descriptors.
                sock.shutdown(socket.SHUT_WR)
                sock.recv(1)
                return found
            except ConnectionError:
                pass


def roles(switch: Switch) -> dict[str, int]:
    return {process["role"]: process["pid"] for process in status(switch)["processes"]}


def footprint(pid: int) -> tuple[int, int]:
    """Return a process's resident anonymous memory in KiB, and the number of its descriptors."""
    memory = re.findall(r"RssAnon:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())
    return int(memory[0]), len(os.listdir(f"/proc/{pid}/fd"))


def cluster_of_one() -> list[str]:
    """Options of `up`, for there to be a router. Its port is none that the kernel gives away while it is dead."""
    for port in quiet_ports():
        tcp, udp = socket.socket(), socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        with tcp, udp, contextlib.suppress(OSError):
            for probe in (tcp, udp):
                probe.bind(("127.0.0.1", port))
            return ["--node-interface", "127.0.0.1", "--gossip-port", str(port), "--timings", "local"]
    raise AssertionError("no port is free")


class Loads:
    """They run from the start on; `finish` ends them and looks what they have seen. To be closed.

    In the end the switch must hold as many descriptors as now, or as `like`: an idle one of today's version.
    """

    def __init__(self, switch: Switch, python: str, public: Path, like: Switch | None = None) -> None:
        self._switch, self._python = switch, python
        self._file = Path(shutil.copyfile(SOURCES / "load.py", public / "load.py"))
        self._file.chmod(0o644)
        self._files_before = _descriptors_when_idle(like or switch)
        self._servers = [
            self._start("serve", name="web", options=("--transport", "unix")),
            self._start("serve", name="tcp", options=("--transport", "tcp")),
        ]
        self._clients = [
            self._start("call", "web"),
            self._start("call", "tcp"),
            self._start("churn", name="churn"),
        ]
        self._served = self._rows()
        assert len(self._served) == 8
        self._passers = Passers(switch, [python, "-S", self._file, "pass"])

    @contextlib.contextmanager
    def at_full_speed(self) -> Iterator[None]:
        """Without pauses, so that calls are under way at every moment. That takes all processors."""
        self._tell(b"hurry\n")
        self._passers.hurrying.set()
        yield
        self._passers.hurrying.clear()
        self._tell(b"pause\n")

    def _tell(self, line: bytes) -> None:
        for program in self._clients:
            program.stdin.write(line)
            program.stdin.flush()

    def close(self) -> None:
        self._passers.stop()

    def finish(self, within: float | None = None, restart_time: float = 0.0) -> str:
        """What has happened, in words; AssertionError when anything was lost or is left over.

        `within`: the seconds that a call may take more than the machine itself let programs wait.
        `bind()` may take `restart_time` longer: a closed port is free only when a new keeper has started Python.
        """
        self.close()
        # The clients first: they are not to see their servers end.
        results = [_result(program) for program in self._clients]
        assert self._rows() == self._served
        results += [_result(program) for program in self._servers]
        seen = sum((Counter(found["seen"]) for found in results), Counter())
        longest: dict[str, float] = {}
        for found in results:
            for what, seconds in found["longest"].items():
                longest[what] = round(max(seconds, longest.get(what, 0.0)), 3)
        told = (
            f"{json.dumps(dict(sorted(seen.items())), indent=1)}\nlongest, in seconds: {longest}\n"
            f"programs started and ended: {dict(self._passers.outcomes)}"
        )
        assert [item for found in results for item in found["wrong"]] == [], told
        assert set(self._passers.outcomes) <= {"passed", "not started"}, told
        delays = longest | {"bind": longest["bind"] - restart_time}
        assert within is None or max(delays.values()) <= within + longest["speak"], told
        # The one fault that is known (docs/reference/switch.md).
        assert {what for what in seen if what.startswith("accept gave")} <= {"accept gave 0"}, told
        self._look_for_leftovers()
        return told

    def _look_for_leftovers(self) -> None:
        switch = self._switch
        wait_until(lambda: switch.cli("ps", "-o", "json") == [], lambda: "the programs to be forgotten")
        wait_until(lambda: switch.services() == [], lambda: f"no row: {switch.services()}")
        wait_until(lambda: not list((switch.run_dir / "l").iterdir()), lambda: "no listener's file")
        now = roles(switch)  # once: each query takes a descriptor for a while
        wait_until(
            lambda: _counts(now) == self._files_before,
            lambda: f"{self._files_before} descriptors, not {_counts(now)}: {[_files(now[role]) for role in _HOLDERS]}",
        )

    def _start(self, *words: str, name: str | None = None, options: tuple[str, ...] = ()) -> Program:
        line = [self._python, "-S", self._file, *words]
        program = self._switch.run(line, name=name, options=options, stdin=subprocess.PIPE)
        program.wait_output("ready")
        return program

    def _rows(self) -> list[tuple[str, int]]:
        """Of the servers; other listeners come and go."""
        return sorted((row["name"], row["port"]) for row in self._switch.services() if row["name"] in ("web", "tcp"))


def _files(pid: int) -> list[str]:
    """What a process has open."""
    found = []
    for link in Path(f"/proc/{pid}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            found.append(os.readlink(link))
    return sorted(found)


def _counts(pids: dict[str, int]) -> dict[str, int]:
    return {role: _count(_files(pids[role])) for role in _HOLDERS}


def _count(files: list[str]) -> int:
    """Count descriptors, except one for each pinned extension.

    A keeper holds open the extensions that it has not loaded, and `up` has loaded more of them than an executed keeper.
    """
    return len(files) - len({file for file in files if file.endswith(".so")})


def _descriptors_when_idle(switch: Switch) -> dict[str, int]:
    """How many the holders have, once the switch has started completely and answers no query.

    The supervisor has a pidfd of the process that answered a query until it has reaped that, which is after the answer.
    And `up` does not wait for the workers, each of which sends its watchdog timer to the supervisor when it begins.
    """
    now = roles(switch)
    workers = sum(role.startswith("worker") for role in now)
    wanted = {"anon_inode:[timerfd]": workers, "anon_inode:[pidfd]": len(now) - 1}

    def settled() -> bool:
        return wanted.items() <= Counter(_files(now["supervisor"])).items()

    wait_until(settled, lambda: f"{wanted} among {_files(now['supervisor'])}")
    return _counts(now)


class Passers:
    """In a thread: programs that start, listen for a moment and end, one after the other."""

    def __init__(self, switch: Switch, argv: list[str | os.PathLike[str]]) -> None:
        self.outcomes: Counter[str] = Counter()
        self._line, self._switch = switch.command_line(argv, name="passer"), switch
        self._stopping, self.hurrying = False, threading.Event()
        self._thread = threading.Thread(target=self._go_on)
        self._thread.start()

    def stop(self) -> None:
        self._stopping = True
        self.hurrying.set()
        self._thread.join(DEADLINE)

    def _go_on(self) -> None:
        while not self._stopping:
            done = subprocess.run(
                self._line,
                env=self._switch.environment(),
                cwd=self._switch.work,
                capture_output=True,
                text=True,
                timeout=DEADLINE,
                **self._switch.mode.program_owner.popen_arguments(),
            )
            said = done.stderr.splitlines()
            if done.returncode == 125 and len(said) == 1 and said[0].startswith("appswitch: the switch in "):
                self.outcomes["not started"] += 1
            elif done.returncode == 0 and json.loads(done.stdout)["wrong"] == []:
                self.outcomes["passed"] += 1
            else:
                self.outcomes[f"exit code {done.returncode}: {done.stdout}{done.stderr}"] += 1
            self.hurrying.wait(_PAUSE)


def _result(program: Program) -> dict[str, Any]:
    program.stdin.close()
    program.wait(3 * DEADLINE)
    found: dict[str, Any] = json.loads(program.output().splitlines()[-1])
    return found
