"""The standby process, which answers the programs' trapped system calls while their switch is down.

It is a *worker*, a process that answers such calls, but it refuses new connections and has no supervisor. All other
calls work as usual, so servers wait in accept() or epoll_wait(), and open connections keep their addresses.
"""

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

from appswitch.control import wire
from appswitch.control.channel import codec, messages
from appswitch.control.channel.codec import Message
from appswitch.control.paths import RunDir
from appswitch.linux.events import signalfd
from appswitch.linux.isolation import control_groups, program_cgroup
from appswitch.linux.network import device
from appswitch.linux.process import procfs, vitals
from appswitch.model.routing.results import Refuse
from appswitch.model.switch_health import MIN_FREE_DESCRIPTORS
from appswitch.model.telemetry.flow import NO_LISTENER
from appswitch.relay.packets import packets
from appswitch.switch import logfile
from appswitch.switch.fd_store import FdStore, StoredItem, drop, with_prefix
from appswitch.switch.features import Features
from appswitch.switch.registry import ProgramEntry, entries_of
from appswitch.switch.standby import access, holds, rescue
from appswitch.switch.standby.directory import StandbyDirectory
from appswitch.switch.standby.snapshot import Snapshot
from appswitch.switch.supervisor.programs import attach_messages
from appswitch.trap.events import NOBODY
from appswitch.trap.loop import WorkerLoop
from appswitch.trap.options import WorkerSettings
from appswitch.trap.program import TrappedProgram
from appswitch.trap.recovery import handover
from appswitch.trap.supervisor_link import SupervisorLink

log = logging.getLogger("appswitch.standby")

NAME = "appswitch-stby"
#: The next switch sends this once it has received everything. Until then, this process keeps the programs.
COMMIT = b"commit"
_WORKER_PREFIX = "worker/0/"
_ACCEPT_RETRY_DELAY = 0.05


class _LocalLink(SupervisorLink):
    """Replaces a worker's link to the supervisor: it stores the worker's descriptors in this process instead."""

    def __init__(self, fd_store: FdStore, on_forgotten: Callable[[str], None]) -> None:
        self._fd_store, self._on_forgotten = fd_store, on_forgotten

    def send(self, message: Message) -> None:
        """Discard the message, because there is no supervisor."""

    def store(self, key: str, number: int, fds: list[int]) -> None:
        copies = [os.dup(fd) for fd in fds if fd >= 0]
        drop(self._fd_store, _WORKER_PREFIX + key)
        self._fd_store[_WORKER_PREFIX + key] = StoredItem({"number": number}, copies)

    def forget(self, key: str) -> None:
        drop(self._fd_store, _WORKER_PREFIX + key)
        self._on_forgotten(key)


class Standby(WorkerLoop):
    """The event loop of the standby process. `switch` is the run directory of the switch that went down."""

    def __init__(
        self, directory: StandbyDirectory, switch: RunDir, settings: WorkerSettings, features: Features
    ) -> None:
        self._directory, self._switch = directory, switch
        self._fd_store: FdStore = {}
        #: The descriptor and event watch of each program's network device, by program number.
        self._devices: dict[int, tuple[int, int]] = {}
        super().__init__(_LocalLink(self._fd_store, self._on_forgotten), settings, features.worker)
        self._worker.decide = lambda program, destination, port: Refuse(NO_LISTENER)
        self._worker.listeners.changed = lambda row: None  # container ports are not published

    def serve(self, snapshot: Snapshot, listener: socket.socket, sigterm_fd: int) -> NoReturn:
        """Attach the snapshot's programs and run the loop. `sigterm_fd` is a signalfd for SIGTERM."""
        carried_over = "numbers", access.KEY, holds.KEY
        self._fd_store |= {key: item for key, item in snapshot.items.items() if key in carried_over}
        for entry in entries_of(snapshot.items):
            self._adopt_program(entry, snapshot.for_worker(entry.number))
        for key, fds in snapshot.without_program().items():
            self._recovery.keep(NOBODY, key, fds)
        self._events.watch(listener.fileno(), lambda _: self._hand_over(listener))
        self._events.watch(sigterm_fd, lambda _: self._exit())
        if not self._worker.programs:
            self._exit()
        rescue.start(listener, partial(self._hand_over, listener))
        for program in list(self._worker.programs.values()):
            super()._take_over_calls(program)
        self.run_in_python()  # the loop's C version would bypass the `decide` override

    def _adopt_program(self, entry: ProgramEntry, stored: dict[str, list[int]]) -> None:
        """Attach one program, without `--wait-for` and health checks. `stored` has its last worker's descriptors."""
        self._fd_store[f"program/{entry.number}"] = entry.stored_item()
        for key, fds in stored.items():
            self._recovery.keep(entry.number, key, fds)
            self._supervisor.store(key, entry.number, fds)
        [fd] = entry.fds["device"]
        self._devices[entry.number] = fd, self._events.watch(fd, partial(self._refuse_packet, entry))
        offline = replace(entry, options=replace(entry.options, wait_for=(), health=None))
        data, fds = codec.encode(attach_messages.to_worker(offline, again=True))
        message = codec.decode(data, [os.dup(fd) for fd in fds])
        assert isinstance(message, messages.AttachProgram)
        self._attach(message)

    def _start_serving(self, program: TrappedProgram, message: messages.AttachProgram) -> None:
        """Do nothing: on standby, no health checks run, no tracer starts and no ports are published."""

    def _take_over_calls(self, program: TrappedProgram) -> None:
        """Do nothing yet: a call may stall, so `serve` handles them once the rescue has started."""

    def _refuse_packet(self, entry: ProgramEntry, _events: int) -> None:
        """Answer a datagram with an ICMP error, so that DNS and UDP clients fail immediately."""
        fd, watch = self._devices[entry.number]
        try:
            frame = device.read_frame(fd)
        except BlockingIOError:
            return
        except OSError:  # the program has removed its device
            self._events.unwatch(fd, watch)
            return
        packet = packets.parse(frame[device.PREFIX_SIZE[entry.device] :])
        if not packet or packets.is_multicast_or_broadcast(packet.destination):
            return
        if refusal := packets.refusal(packet):
            with suppress(OSError):
                device.write_packet(fd, entry.device, refusal, mac=device.sender_of(frame, entry.device))

    def _on_forgotten(self, key: str) -> None:
        self._events.call_later(0, partial(self._worker.listeners.reserved_ports.forgotten, key))

    def _on_exit(self, program: TrappedProgram) -> None:
        """Detach the program at once, because no supervisor will look for a successor."""
        self._stop_receiving(program)
        self._detach_soon(program)

    def _detach(self, program: TrappedProgram) -> None:
        """Release everything held for a program that has exited, and exit if it was the last one."""
        super()._detach(program)
        item = self._fd_store[f"program/{program.number}"]
        for cgroup_fd in ProgramEntry.of(program.number, item.document, item.fds).fds.get("cgroup", ()):
            _remove_cgroup(cgroup_fd)
        if not self._worker.programs:
            self._exit()
        self._events.unwatch(*self._devices.pop(program.number))
        drop(self._fd_store, f"program/{program.number}")
        for key, item in with_prefix(self._fd_store, _WORKER_PREFIX).items():
            if item.document["number"] == program.number:
                drop(self._fd_store, _WORKER_PREFIX + key)

    def _hand_over(self, listener: socket.socket) -> None:
        """Send the programs to a new switch while their calls wait. If it fails before COMMIT, keep serving them."""
        if not vitals.can_open(MIN_FREE_DESCRIPTORS):
            time.sleep(_ACCEPT_RETRY_DELAY)  # the new switch waits in the listener's queue
            return
        try:
            with listener.accept()[0] as sock:
                pid, uid = wire.peer_credentials(sock)
                # A program that held its own seccomp listener could answer its own calls.
                if uid != os.geteuid() or program_cgroup.namespace_of(pid) != procfs.network_namespace(os.getpid()):
                    log.warning("process %d cannot adopt programs: it has another user or network namespace", pid)
                    return
                self._recovery.save_connections()
                Snapshot.capture(self._fd_store, self._directory.run_dir, self._worker.table).send(sock)
                if sock.recv(len(COMMIT)) == COMMIT:
                    self._exit()
        except OSError as error:
            log.warning("a switch did not adopt the programs: %s", error)
        for key in with_prefix(self._fd_store, _WORKER_PREFIX + handover.KEY_PREFIX):  # this process delivers them
            drop(self._fd_store, _WORKER_PREFIX + handover.KEY_PREFIX + key)

    def _exit(self, status: int = 0) -> NoReturn:
        self._directory.remove()
        # Close first, so that nobody waits for the cgroup's removal.
        os.closerange(3, max(procfs.descriptors("self")) + 1)
        control_groups.leave_and_remove(self._switch.path)
        os._exit(status)


def _remove_cgroup(cgroup_fd: int) -> None:
    """Remove a program's cgroup. This retries because the last process leaves it just after releasing the filter."""
    for _ in range(100):
        if program_cgroup.remove(cgroup_fd):
            return
        time.sleep(0.002)


def run(
    snapshot: Snapshot,
    directory: StandbyDirectory,
    listener: socket.socket,
    switch: RunDir,
    settings: WorkerSettings,
    features: Features,
) -> NoReturn:
    """Serve until a switch adopts the programs, the last one exits, or SIGTERM arrives."""
    sigterm_fd = signalfd.block_all(signal.SIGTERM)
    os.setsid()
    # Release the standard streams, so that a reader of the output of `up --foreground` sees end of file.
    with open(os.devnull, "r+b") as devnull, open(directory.run_dir.log, "ab") as errors:
        for number, file in enumerate((devnull, devnull, errors)):
            os.dup2(file.fileno(), number)
    logging.root.handlers.clear()
    logfile.configure(directory.run_dir.log, logging.WARNING)
    Path(directory.run_dir.pids).write_bytes(array("Q", [*snapshot.pids, os.getpid()]))
    Standby(directory, switch, settings, features).serve(snapshot, listener, sigterm_fd)
