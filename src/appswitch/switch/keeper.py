"""The keeper holds copies of the state that must survive the supervisor, and restarts the supervisor.

It forks each supervisor, which thus inherits the state. If the keeper dies, the supervisor executes a new one
(`supervisor.keeper_link`). An upgrade executes the new version's keeper in the same way, in the old keeper's process.
If the supervisor is in a crash loop, the keeper stops the switch.

For example, the user installs a new version, and runs `appswitch up --upgrade` while a server is listening.

1. The keeper's store has a copy of the server's seccomp listener and of its other descriptors, because the supervisor
   has sent each with a `Put` when the server started.
2. The old supervisor checks that the new version can take over (`supervisor/upgrade.py`). It sends `Upgrade`, with the
   paths of the new interpreter and code.
3. `execute` writes the store into a memfd, makes its descriptors inheritable, and calls exec. The process keeps its
   pid, so the old supervisor is still its child. If exec fails, the keeper answers `UpgradeRefused`, and nothing has
   changed.
4. The new version reads the memfd (`inherited`), and `take_over` sends `Upgraded` over the same socket.
5. The old supervisor stores `UPGRADING_KEY`, stops its workers and other children, and exits. The server's open
   connections are not affected. Its trapped calls wait, because the keeper keeps its seccomp listener open.
6. `_on_exit` finds that key, so it does not count the exit as a crash, and the keeper forks a supervisor at once. That
   supervisor runs the new code, and inherits the store.
7. The new supervisor starts workers, and gives them the stored descriptors. They answer the calls that have waited.

After a crash of the supervisor, only the last two steps happen, with a delay if the crash repeats.
"""

import gc
import json
import logging
import os
import select
import signal
import socket
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from appswitch.control import last_failure
from appswitch.control.channel import codec, messages, ping
from appswitch.control.channel.codec import Message
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.linux.events import nonblocking
from appswitch.linux.host import allocator
from appswitch.linux.isolation import apparmor_label, control_groups
from appswitch.linux.libc import closing_fd
from appswitch.linux.process.processes import Exit, fork, kill, reap, set_process_name
from appswitch.switch.backoff import FORK_RETRY, RestartBackoff
from appswitch.switch.fd_store import (
    LAST_EXIT_KEY,
    STOPPING_KEY,
    UPGRADING_KEY,
    FdStore,
    ProcessLink,
    StoredItem,
    descriptors,
    drop,
)
from appswitch.trap import core
from appswitch.util.installation import contents, interpreter, pinning

log = logging.getLogger("appswitch.supervisor")

NAME = "appswitch-keep"
#: Runs the keeper of the version that is installed at argv[1]. The previous release calls the same entry point.
_ENTRY_POINT = (
    "import sys; sys.path.insert(0, sys.argv[1]); from appswitch.switch import daemon; daemon.succeed(int(sys.argv[2]))"
)


class Keeper:
    """`supervise` runs a supervisor. `start` and `take_over` run until `down`; a crash loop raises SystemExit."""

    def __init__(self, supervise: Callable[[FdStore, ProcessLink], None], store: FdStore) -> None:
        self._supervise, self._store = supervise, store
        self._on_up: Callable[[], None] | None = None
        self._start_error = "the switch exited before it was up: see its log"
        self._is_down = self._has_failed = False
        self._backoff = RestartBackoff()
        self._link: ProcessLink | None = None
        self._wake_r, self._wake_w = socket.socketpair()

    def start(self, on_up: Callable[[], None]) -> None:
        """Start a new switch, and call `on_up` when it is ready. Raises SwitchError if it does not come up."""
        self._on_up = on_up
        self._prepare()
        self._loop()

    def take_over(self, link: ProcessLink) -> None:
        """Replace the previous keeper of the supervisor at the other end of `link`.

        Pending requests are answered before `Upgraded` is sent. After it, the supervisor kills a keeper whose reply is
        late, which during an upgrade would leave no process.
        """
        self._link = link
        self._backoff.ready_at = time.monotonic()
        self._prepare()
        self._receive(link)
        send(link, messages.Upgraded())
        self._loop()

    def _prepare(self) -> None:
        set_process_name(NAME)
        apparmor_label.leave_own_profile()
        core.unavailable_reason()  # loads the core, and compares it with its sources before those can change
        pinning.pin(contents.SWITCH_MODULES, contents.SWITCH_DATA)
        allocator.map_large_blocks()
        gc.collect()
        gc.freeze()  # keeps the collection before each fork short
        for sock in (self._wake_r, self._wake_w):
            sock.setblocking(False)
        signal.set_wakeup_fd(self._wake_w.fileno(), warn_on_full_buffer=False)
        for number in (signal.SIGTERM, signal.SIGINT):
            signal.signal(number, lambda *_: None)
        signal.signal(signal.SIGHUP, signal.SIG_IGN)

    def _loop(self) -> None:
        while not self._is_down:
            if self._link is None:
                self._start_supervisor()
            else:
                self._watch(self._link)
        if "settings" in self._store:
            control_groups.leave_and_remove(self._store["settings"].document["run_dir"])
        if self._has_failed:
            raise SystemExit(1)

    def _start_supervisor(self) -> None:
        try:
            sock, pid = self._fork_supervisor()
        except OSError as error:
            log.error("the supervisor cannot be started: %s", error)
            time.sleep(FORK_RETRY)
        else:
            self._link = ProcessLink(sock, pid, os.pidfd_open(pid))

    def _fork_supervisor(self) -> tuple[socket.socket, int]:
        """Return the socket to a new supervisor, and its process ID. Raises OSError."""
        ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_CLOEXEC)
        try:
            with theirs, closing_fd(os.pidfd_open(os.getpid())) as own_pidfd:
                body = partial(self._supervise, self._store, ProcessLink(theirs, os.getpid(), own_pidfd))
                keep = [*descriptors(self._store), theirs.fileno(), own_pidfd]
                return ours, fork("appswitch-sup", body, keep, self._detach)
        except OSError:
            ours.close()
            raise

    def _detach(self) -> None:
        """Keep a forked process from closing these descriptors later, when their numbers have been reused."""
        self._wake_r.detach()
        self._wake_w.detach()

    def _watch(self, link: ProcessLink) -> None:
        """Handle signals and the supervisor's messages until it exits or the switch is down."""
        poll = select.poll()
        for fd in (link.pidfd, link.sock.fileno(), self._wake_r.fileno()):
            poll.register(fd, select.POLLIN)
        while not self._is_down and self._link is not None:
            ready = {fd for fd, _ in poll.poll()}
            if self._wake_r.fileno() in ready:
                self._on_signal(link)
            if link.pidfd in ready:
                self._receive(link)
                self._on_exit(link)
            elif link.sock.fileno() in ready and not self._receive(link):
                # It is probably exiting. If not, it is useless without its socket.
                poll.unregister(link.sock)
                kill(link.pidfd)

    def _on_signal(self, link: ProcessLink) -> None:
        """Stop the switch on SIGTERM or SIGINT, even if the supervisor has just died."""
        with suppress(BlockingIOError, ProcessLookupError):
            if set(self._wake_r.recv(64)) != {nonblocking.SIGNAL}:
                self._store[STOPPING_KEY] = StoredItem()  # makes the next supervisor only finish the shutdown
                signal.pidfd_send_signal(link.pidfd, signal.SIGTERM)

    def _receive(self, link: ProcessLink) -> bool:
        """Handle the supervisor's pending messages. Returns False if it has closed its socket."""
        while not self._is_down:
            try:
                message = codec.receive(link.sock, socket.MSG_DONTWAIT)
            except BlockingIOError:
                return True
            except EOFError:
                return False
            except codec.MissingDescriptors:
                self._on_missing_descriptors(link)
            except codec.InvalidMessage as error:
                log.error("invalid message from the supervisor: %s", error)
            else:
                self._handle(link, message)
        return True

    def _on_missing_descriptors(self, link: ProcessLink) -> None:
        """Exit if the supervisor can start another keeper, which inherits the complete state from it."""
        log.error("the keeper has run out of file descriptors: raise the switch's limit of open files")
        supervisor_exit = select.poll()
        supervisor_exit.register(link.pidfd, select.POLLIN)
        if self._on_up is None and not supervisor_exit.poll(0):
            os._exit(1)

    def _handle(self, link: ProcessLink, message: Message) -> None:
        match message:
            case messages.Put(key, document, fds):
                drop(self._store, key)
                self._store[key] = StoredItem(document, fds)
            case messages.DropEntry(key, answer):
                drop(self._store, key)
                if answer:
                    send(link, messages.Dropped(key))
            case messages.HealthPing():
                send(link, ping.answer())
            case messages.Up():
                self._backoff.ready_at = time.monotonic()
                if self._on_up is not None:
                    self._on_up()
                    self._on_up = None
            case messages.StartFailed(reason):
                self._start_error = reason
            case messages.Upgrade(python, path):
                send(link, messages.UpgradeRefused(execute(python, path, self._store, link)))
            case messages.Down():
                self._is_down = True

    def _on_exit(self, link: ProcessLink) -> None:
        """Reap the supervisor, and decide whether and when the next one starts."""
        status = reap(link.pidfd) or Exit(None)
        link.sock.close()
        os.close(link.pidfd)
        self._link = None
        if self._is_down or self._has_failed:
            self._is_down = True
        elif self._on_up is not None:
            raise SwitchError(self._start_error)
        elif UPGRADING_KEY in self._store and self._backoff.ready_at is not None:
            self._backoff = RestartBackoff()  # a planned exit
        else:
            self._back_off(status)

    def _back_off(self, status: Exit) -> None:
        now = time.monotonic()
        delay = self._backoff.on_exit(status, now)
        if crash_loop := self._backoff.crash_loop(now):
            log.error("the supervisor %s; stopping the switch", crash_loop)
            last_failure.save(RunDir(self._store["settings"].document["run_dir"]), f"its supervisor {crash_loop}")
            # One last supervisor only cleans up, and leaves the programs to a standby process for the next switch.
            self._store[STOPPING_KEY], self._has_failed = StoredItem(), True
            return
        log.error("the supervisor %s; restarting it", status)
        self._store[LAST_EXIT_KEY] = StoredItem({"status": str(status)})
        signals = select.poll()
        signals.register(self._wake_r, select.POLLIN)
        signals.poll(delay * 1000)


def execute(python: str, path: str, store: FdStore, link: ProcessLink) -> str:
    """Replace this process with the keeper of the AppSwitch at `path`. Returns only on failure, with the reason."""
    fds = [*descriptors(store), link.sock.fileno(), link.pidfd]
    state = {key: [item.document, item.fds] for key, item in store.items()}
    try:
        with open(os.memfd_create("appswitch-kept", 0), "w", encoding="ascii") as file:
            json.dump({"kept": state, "line": [link.sock.fileno(), link.pid, link.pidfd]}, file)
            file.flush()
            for fd in fds:
                os.set_inheritable(fd, True)
            options = ["-P", "-B"] if sys.dont_write_bytecode else ["-P"]
            os.execv(python, [python, *interpreter.options(), *options, "-c", _ENTRY_POINT, path, str(file.fileno())])
    except OSError as error:
        log.error("%s cannot be executed: %s", python, error)
        for fd in fds:
            os.set_inheritable(fd, False)
        return f"{python} cannot be executed: {error.strerror}"


def inherited(memory: int) -> tuple[FdStore, ProcessLink]:
    """Read and close the file in which `execute`, of this or another version, has passed the state."""
    with open(memory, "r+", encoding="ascii") as file:
        file.seek(0)
        state = json.load(file)
    store = {key: StoredItem(document, fds) for key, (document, fds) in state["kept"].items()}
    sock, pid, pidfd = state["line"]
    for fd in [*descriptors(store), sock, pidfd]:
        os.set_inheritable(fd, False)
    return store, ProcessLink(socket.socket(fileno=sock), pid, pidfd)


def send(link: ProcessLink, message: Message) -> bool:
    """Send a message, and return whether that succeeded. It is queued for whichever process has the other end."""
    try:
        codec.send(link.sock, message)
    except OSError:
        return False
    return True
