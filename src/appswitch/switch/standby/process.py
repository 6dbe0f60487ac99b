"""The standby process: a trap worker that makes no new connections and is its own supervisor.

Every other call works as usual, so servers wait in accept() or epoll_wait(), and open connections keep their addresses.
"""

from __future__ import annotations

import logging
import os
import signal
import socket
import time
from array import array
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import NoReturn

from appswitch.channel import codec, messages
from appswitch.channel.codec import Message
from appswitch.control import wire
from appswitch.control.paths import RunDir
from appswitch.linux import control_groups, device, procfs, program_cgroup, signalfd
from appswitch.model.flow import NO_LISTENER
from appswitch.model.routing.decision import Refuse
from appswitch.relay import packets
from appswitch.switch import logfile
from appswitch.switch.fd_store import FdStore, StoredItem, with_prefix
from appswitch.switch.registry import ProgramEntry
from appswitch.switch.standby.directory import Directory
from appswitch.switch.standby.snapshot import Snapshot, entries_of, item_of
from appswitch.switch.supervisor import introductions
from appswitch.trap.loop import WorkerLoop
from appswitch.trap.options import WorkerSettings
from appswitch.trap.program import TrappedProgram
from appswitch.trap.supervisor_link import SupervisorLink

log = logging.getLogger("appswitch.standby")

NAME = "appswitch-stby"
#: The next switch sends this when it holds everything. Until then the programs stay here.
COMMIT = b"commit"
_WORKER = "worker/0/"


class _LocalLink(SupervisorLink):
    """Keeps in this process what a worker asks its supervisor to keep."""

    def __init__(self, kept: FdStore, forgotten: Callable[[str], None]) -> None:
        self._kept, self._forgotten = kept, forgotten

    def send(self, message: Message) -> None:
        """Nobody listens."""

    def store(self, key: str, number: int, fds: list[int]) -> None:
        copies = [os.dup(fd) for fd in fds if fd >= 0]
        _drop(self._kept, _WORKER + key)
        self._kept[_WORKER + key] = StoredItem({"number": number}, copies)

    def forget(self, key: str) -> None:
        _drop(self._kept, _WORKER + key)
        self._forgotten(key)


class Standby(WorkerLoop):
    """`switch` is the run directory of the switch that went down."""

    def __init__(self, directory: Directory, switch: RunDir, settings: WorkerSettings) -> None:
        self._directory, self._switch = directory, switch
        self._held: FdStore = {}
        #: The descriptor and watch of each program's network device.
        self._devices: dict[int, tuple[int, int]] = {}
        super().__init__(_LocalLink(self._held, self._forgotten), settings)
        self._worker.decide = lambda program, destination, port: Refuse(NO_LISTENER)
        self._worker.listeners.changed = lambda row: None  # no container's port is published

    def serve(self, snapshot: Snapshot, listener: socket.socket, terminated: int) -> NoReturn:
        self._held["numbers"] = snapshot.items["numbers"]
        for entry in entries_of(snapshot.items):
            self._take(entry, snapshot.for_worker(entry.number))
        self._events.watch(listener.fileno(), lambda _: self._hand_over(listener))
        self._events.watch(terminated, lambda _: self._exit())
        if not self._worker.programs:
            self._exit()
        self.run_in_python()  # the compiled core would make its own decisions

    def _take(self, entry: ProgramEntry, kept: dict[str, list[int]]) -> None:
        self._held[f"program/{entry.number}"] = item_of(entry)
        self._stored[entry.number] = kept
        for key, fds in kept.items():
            self._supervisor.store(key, entry.number, fds)
        [fd] = entry.fds["device"]
        self._devices[entry.number] = fd, self._events.watch(fd, partial(self._refuse_packet, entry))
        offline = replace(entry, options=replace(entry.options, wait_for=(), health=None))
        data, fds = codec.encode(introductions.to_worker(offline, again=True))
        message = codec.decode(data, [os.dup(fd) for fd in fds])
        assert isinstance(message, messages.AttachProgram)
        self._attach(message)

    def _start_serving(self, program: TrappedProgram, message: messages.AttachProgram) -> None:
        """No health checks run, and no ports are published."""

    def _refuse_packet(self, entry: ProgramEntry, _events: int) -> None:
        """Answer a datagram with an ICMP error, so that DNS and UDP clients fail at once."""
        fd, watch = self._devices[entry.number]
        try:
            packet = packets.parse(device.read_frame(fd)[device.PREFIX_SIZE[entry.device] :])
        except BlockingIOError:
            return
        except OSError:  # the program has removed its device
            self._events.unwatch(fd, watch)
            return
        if (
            packet
            and not packets.is_multicast_or_broadcast(packet.destination)
            and (refusal := packets.refusal(packet))
        ):
            with suppress(OSError):
                device.write_packet(fd, entry.device, refusal)

    def _forgotten(self, key: str) -> None:
        self._events.call_later(0, partial(self._worker.listeners.reserved_ports.forgotten, key))

    def _detach(self, program: TrappedProgram) -> None:
        super()._detach(program)
        item = self._held[f"program/{program.number}"]
        for group in ProgramEntry.of(program.number, item.document, item.fds).fds.get("cgroup", ()):
            _remove_group(group)
        if not self._worker.programs:
            self._exit()
        self._events.unwatch(*self._devices.pop(program.number))
        _drop(self._held, f"program/{program.number}")
        for key, item in with_prefix(self._held, _WORKER).items():
            if item.document["number"] == program.number:
                _drop(self._held, _WORKER + key)

    def _hand_over(self, listener: socket.socket) -> None:
        """Calls wait meanwhile. If the switch fails before it commits, this process carries on."""
        try:
            with listener.accept()[0] as sock:
                pid, uid = wire.credentials(sock)
                # A program that held its own seccomp listener could answer its own calls.
                if uid != os.geteuid() or program_cgroup.namespace_of(pid) != procfs.network_namespace(os.getpid()):
                    log.warning("process %d cannot adopt programs: it has another user or network namespace", pid)
                    return
                Snapshot.capture(self._held, self._directory.run_dir, self._worker.table).send(sock)
                if sock.recv(len(COMMIT)) == COMMIT:
                    self._exit()
        except OSError as error:
            log.warning("a switch did not adopt the programs: %s", error)

    def _exit(self) -> NoReturn:
        self._directory.remove()
        os.closerange(3, max(map(int, os.listdir("/proc/self/fd"))) + 1)  # nobody must wait for the control group
        control_groups.leave_and_remove(self._switch.path)
        os._exit(0)


def _remove_group(group: int) -> None:
    """Its last process leaves it a moment after the filter is released."""
    for _ in range(100):
        if program_cgroup.remove(group):
            return
        time.sleep(0.002)


def _drop(kept: FdStore, key: str) -> None:
    for fd in kept.pop(key, StoredItem()).fds:
        os.close(fd)


def run(
    snapshot: Snapshot, directory: Directory, listener: socket.socket, switch: RunDir, settings: WorkerSettings
) -> NoReturn:
    """Serve until a switch adopts the programs, the last one exits, or SIGTERM arrives."""
    terminated = signalfd.block_all(signal.SIGTERM)
    os.setsid()
    # Whoever reads the output of `up --foreground` must see its end.
    with open(os.devnull, "r+b") as nothing, open(directory.run_dir.log, "ab") as errors:
        for number, file in enumerate((nothing, nothing, errors)):
            os.dup2(file.fileno(), number)
    logging.root.handlers.clear()
    logfile.configure(directory.run_dir.log, logging.WARNING)
    Path(directory.run_dir.pids).write_bytes(array("Q", [*snapshot.pids, os.getpid()]))
    Standby(directory, switch, settings).serve(snapshot, listener, terminated)
