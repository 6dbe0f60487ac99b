"""The manager of a private network: it runs the switch, and starts and stops programs for the network's owner.

Each request is a call of one of its methods, in a thread of its own. It ends when the owner asks it to, or exits.
"""

import os
import select
import signal
import socket
import subprocess
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from itertools import count
from typing import Any

from appswitch.app.parts import readiness
from appswitch.app.parts.process_tree import STEP_INTERVAL, ProcessTree
from appswitch.app.parts.readiness import ObservedProgram
from appswitch.control import client, wire
from appswitch.control.errors import SwitchError
from appswitch.control.requests import ControlRequest, ListPrograms, StopSwitch
from appswitch.linux.isolation.program_cgroup import namespace_of
from appswitch.linux.process import procfs, program_processes, signalling
from appswitch.linux.process.program_processes import ProcessInfo
from appswitch.testing.manager_client import ManagerClient
from appswitch.testing.options import appswitch_command

#: Over TCP, programs see the same errors as in production, such as a reset.
_UP_OPTIONS = ("--config", os.devnull, "--workers", "1", "--transport", "tcp")
#: The settings that describe the machine or help debugging. Others, such as a cluster to join, are not inherited.
_INHERITED_SETTINGS = {f"APPSWITCH_{name}" for name in ("RESOLVER", "RANGE", "LOG_LEVEL", "DEBUG", "WITHOUT")}
#: Seconds from SIGTERM to SIGKILL for the programs that are left at the end.
_FINAL_STOP_TIMEOUT = 2.0


class _Child:
    """A command that the manager has started. `name` is its name under the switch, if it is a program."""

    def __init__(self, process: subprocess.Popen[bytes], name: str | None) -> None:
        self.process, self.name = process, name
        self.exited = threading.Event()
        threading.Thread(target=self._reap, daemon=True).start()

    def _reap(self) -> None:
        self.process.wait()
        self.exited.set()


class NetworkManager:
    """Serves the network in `directory` for the process `owner_pid`."""

    def __init__(self, directory: str, owner_pid: int) -> None:
        self._paths = ManagerClient(directory)
        self._owner_pid = owner_pid
        self._children: dict[int, _Child] = {}
        self._ids = count(1)
        self._closed = os.eventfd(0)
        os.chmod(directory, 0o711)  # a program of `run --user` needs the switch's files
        os.mkdir(self._paths.private, 0o700)
        self._listener = socket.socket(socket.AF_UNIX)
        self._listener.bind(self._paths.socket_path)
        self._listener.listen()

    def start_switch(self, options: Sequence[str]) -> None:
        """Start the switch with these options of `up`. Raises SwitchError."""
        environment = {
            name: value
            for name, value in os.environ.items()
            if not name.startswith("APPSWITCH_") or name in _INHERITED_SETTINGS
        }
        argv = [*appswitch_command(), "up", *_UP_OPTIONS, *options, "--run-dir", self._paths.run_dir.path]
        result = subprocess.run(argv, env=environment, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE)
        if result.returncode != 0:
            raise SwitchError(result.stderr.decode(errors="replace"))

    def serve(self, owner_pidfd: int) -> None:
        """Answer requests until the end, and then stop all programs and the switch."""
        signal.signal(signal.SIGTERM, lambda *_: self._close())
        waiter = select.poll()
        for fd in (self._listener.fileno(), owner_pidfd, self._closed):
            waiter.register(fd, select.POLLIN)
        while [fd for fd, _ in waiter.poll()] == [self._listener.fileno()]:
            threading.Thread(target=self._answer, args=(self._listener.accept()[0],), daemon=True).start()
        self._listener.close()
        self._stop_all()

    def _answer(self, sock: socket.socket) -> None:
        reader = wire.MessageReader()
        with sock, suppress(OSError, wire.MalformedMessage):  # the client was interrupted
            while (received := reader.take()) is None:
                reader.receive(sock)
            message, fds = received
            try:
                self._check_peer(sock)
                reply = {"result": self._handler(message["op"], fds)(**message["arguments"])}
            except (SwitchError, signalling.SignalDenied, OSError, TypeError, ValueError) as error:
                reply = {"error": str(error)}
            finally:
                for fd in fds:
                    os.close(fd)
            wire.send(sock, reply, limit=wire.REPLY_LIMIT)
        reader.close()

    def _check_peer(self, sock: socket.socket) -> None:
        """Raise SwitchError unless the client is in the owner's network. A program could else leave its sandbox."""
        pid, _ = wire.peer_credentials(sock)
        if pid != self._owner_pid and not 0 != namespace_of(pid) == namespace_of(self._owner_pid):
            raise SwitchError("a program in a private network cannot control that network: do this in the test")

    def _handler(self, op: str, fds: Sequence[int]) -> Callable[..., object]:
        handlers: dict[str, Callable[..., object]] = {
            "spawn": lambda **arguments: self._spawn(fds, **arguments),
            "wait": self._wait,
            "signal": self._signal,
            "stop": self._stop,
            "request": self._request,
            "wall_time": lambda monotonic: time.time() - time.monotonic() + monotonic,  # tests may fake their clock
            "reaper_pid": os.getppid,
            "close": self._close,
        }
        return handlers[op]

    def _spawn(
        self, fds: Sequence[int], argv: Sequence[str], env: Mapping[str, str], cwd: str, name: str | None
    ) -> tuple[int, int]:
        """Start a command with these standard streams. Return its ID and its pid."""
        stdin, stdout, stderr = fds
        process = subprocess.Popen(
            argv,
            stdin=stdin,
            stdout=stdout,
            stderr=stderr,
            env=env,
            cwd=cwd,
            start_new_session=True,
        )
        number = next(self._ids)
        self._children[number] = _Child(process, name)
        return number, process.pid

    def _wait(self, child: int, timeout: float | None) -> int | None:
        """Return a command's exit code, or None if it has not exited in time."""
        self._children[child].exited.wait(timeout)
        return self._children[child].process.returncode

    def _signal(self, child: int, number: int) -> None:
        process = self._children[child].process
        signalling.send(process.send_signal, process.pid, number)

    def _stop(self, child: int, number: int, timeout: float) -> None:
        """Send a signal to all processes of a command, and SIGKILL after the timeout. It is an error if any remain."""
        target = self._children[child]
        tree = ProcessTree(target.process.pid, is_child=not target.exited.is_set())
        programs: Sequence[ObservedProgram] = ()
        with suppress(SwitchError):  # without the switch, only the program's daemons are missed
            programs = self._programs([target.name] if target.name else [])
        processes = program_processes.scan()
        for program in programs:
            if program.pid == target.process.pid:
                _pin(tree, program, processes)
        _stop_trees([tree], processes, number, timeout, target.exited)
        if tree.survivors:
            raise SwitchError(tree.failure)
        if not target.exited.is_set() and not procfs.is_exiting(target.process.pid):
            self._signal(child, signal.SIGKILL)  # its AppArmor profile hides it from the scan

    def _request(self, message: Mapping[str, Any]) -> object:
        return client.request(self._paths.run_dir, ControlRequest(**message)).get("result")

    def _close(self) -> None:
        os.eventfd_write(self._closed, 1)

    def _programs(self, names: Sequence[str]) -> Sequence[ObservedProgram]:
        return readiness.observe(self._paths.run_dir, "", names).programs if names else ()

    def _stop_all(self) -> None:
        """Stop every program, including what tests under the switch have left running, and then the switch."""
        rows = client.request(self._paths.run_dir, ListPrograms())["result"]
        programs = self._programs([row["name"] for row in rows if row["name"]])
        processes = program_processes.scan()
        trees = [_pin(ProcessTree(program.pid, is_child=False), program, processes) for program in programs]
        _stop_trees(trees, processes, signal.SIGTERM, _FINAL_STOP_TIMEOUT)
        if (connection := client.connect(self._paths.run_dir, uid=os.geteuid())) is not None:
            with connection:
                connection.request(StopSwitch(force=True))
                connection.wait_closed()


def _pin(tree: ProcessTree, program: ObservedProgram, processes: list[ProcessInfo]) -> ProcessTree:
    """Make the tree include every process in the program's namespace."""
    members = program_processes.select(processes, [program.namespace])
    tree.pin(program.namespace, [process.thread for process in members])
    return tree


def _stop_trees(
    trees: Sequence[ProcessTree],
    processes: list[ProcessInfo],
    number: int,
    timeout: float,
    exited: threading.Event | None = None,
) -> None:
    """Stop the trees' processes. `processes` is a recent scan, and `exited` ends the wait for the next one early."""
    remaining = trees
    while True:
        pause = exited.wait if exited and not exited.is_set() else time.sleep
        now = time.monotonic()
        if not (remaining := [tree for tree in remaining if not tree.stop_step(processes, now, timeout, number)]):
            break
        pause(STEP_INTERVAL)
        processes = program_processes.scan()
    for tree in trees:
        tree.close()
