"""The supervisor's link to the keeper, a process that holds a copy of its state. Each restarts the other.

When `put` returns, the state is queued in the kernel for the keeper. A keeper that dies, reads nothing for a second or
does not reply is replaced by fork and exec, so that it does not inherit the supervisor's stack and heap. The exec is
skipped if it has just failed, or if the installation has changed on disk: a restart must neither depend on files that
are gone, nor upgrade the switch unasked.
"""

import logging
import os
import select
import socket
import struct
import sys
import time
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any

from appswitch.control.channel import codec, messages
from appswitch.control.channel.codec import Message
from appswitch.linux.events.timers import Timer
from appswitch.linux.libc import closing_fd
from appswitch.linux.process.processes import Exit, fork_failure, kill
from appswitch.model.switch_health import CRASH_LOOP_EXITS
from appswitch.switch import keeper
from appswitch.switch.backoff import FORK_RETRY, RestartBackoff
from appswitch.switch.fd_store import EXITS_KEY, FdStore, ProcessLink, StoredItem, descriptors
from appswitch.switch.loop import SupervisorLoop
from appswitch.switch.supervisor.children.forks import Forks
from appswitch.switch.supervisor.responses import Responses
from appswitch.util.installation import contents, pinning

log = logging.getLogger("appswitch.supervisor")

#: Seconds and microseconds that a send may block (SO_SNDTIMEO).
_SEND_TIMEOUT = struct.pack("@ll", 1, 0)
#: Bytes of queued messages, if the host allows that. An executed keeper can take seconds to start reading.
_SEND_BUFFER = 4 << 20
#: Seconds for the keeper to confirm that it has closed its copies.
_REPLY_TIMEOUT = 3.0
#: Seconds for an executed keeper to start: fewer than the client of an upgrade waits (client.TIMEOUT).
_START_TIMEOUT = 15.0

#: Receives None if the keeper was upgraded, or else the reason.
OnUpgraded = Callable[[str | None], None]


class KeeperLink:
    """Stores state in the keeper, and restarts or upgrades it. `run_keeper` runs a keeper in a forked process."""

    def __init__(
        self,
        loop: SupervisorLoop,
        stored: FdStore,
        link: ProcessLink,
        run_keeper: Callable[[FdStore, ProcessLink], None],
        forks: Forks,
    ) -> None:
        self._loop, self._keeper_main, self._forks = loop, run_keeper, forks
        self.stored = stored
        self._link: ProcessLink | None = None
        #: For each dropped key, the callbacks that wait for the keeper to close its copies.
        self._dropping: dict[str, list[Callable[[], None]]] = {}
        self._backoff = RestartBackoff(ready_at=time.monotonic())
        self._was_executed = False
        self._upgrade: tuple[messages.Upgrade, OnUpgraded] | None = None
        self._start_timeout = Timer(loop, partial(self._time_out, "start", _START_TIMEOUT))
        self._reply_timeout = Timer(loop, self._on_reply_timeout)
        self.responses = Responses()
        #: Why the last keeper could not be forked, until one is.
        self.start_error = ""
        self._adopt(link)

    @property
    def pid(self) -> int:
        """The keeper's process ID, or 0 while no keeper is ready."""
        return self._link.pid if self._link is not None and not self.is_starting else 0

    @property
    def is_starting(self) -> bool:
        return self._link is not None and self._backoff.ready_at is None

    @property
    def restarts(self) -> int:
        """How often a process of the switch was restarted."""
        item = self.stored.get("restarts")
        return item.document["count"] if item is not None else 0

    def count_restart(self, role: str, status: str) -> None:
        self.put("restarts", {"count": self.restarts + 1})
        self.record_exit(role, status)

    def record_exit(self, role: str, status: str) -> None:
        """Remember an unexpected exit. `status` completes a sentence that starts "it"."""
        by_role = self.stored.get(EXITS_KEY, StoredItem()).document
        times = [*by_role.get(role, {}).get("times", ()), time.monotonic()][-CRASH_LOOP_EXITS:]
        self.put(EXITS_KEY, by_role | {role: {"times": times, "status": status}})

    def exits(self, role: str) -> tuple[list[float], str]:
        """Return the seconds since a role's latest unexpected exits, oldest first, and the status of the last."""
        record = self.stored.get(EXITS_KEY, StoredItem()).document.get(role, {})
        return [time.monotonic() - at for at in record.get("times", ())], record.get("status", "")

    def put(self, key: str, document: dict[str, Any], fds: Iterable[int] = ()) -> None:
        """Store a document and copies of descriptors. The caller closes its own, after `drop` or another `put`."""
        item = self.stored[key] = StoredItem(document, list(fds))
        self.send(messages.Put(key, document, item.fds))

    def drop(self, key: str, then: Callable[[], None] | None = None) -> None:
        """Remove an item, and call `then` when the keeper's copies are closed."""
        self.stored.pop(key, None)
        if then is not None and self._link is not None:
            self._dropping.setdefault(key, []).append(then)
            if not self._reply_timeout.pending:
                self._reply_timeout.start(_REPLY_TIMEOUT)
        elif then is not None:
            then()
        self.send(messages.DropEntry(key, answer=then is not None))

    def sync(self, then: Callable[[], None]) -> None:
        """Call `then` when the keeper has read all messages so far, or has died and is about to be replaced."""
        self.drop("sync", then)  # there is no such item, but the keeper replies in order

    def upgrade(self, python: str, path: str, then: OnUpgraded) -> None:
        """Make the keeper exec the version of AppSwitch at `path`, and call `then` with the outcome."""
        self._upgrade = messages.Upgrade(python, path), then
        if self._link is None:
            self._finish_upgrade("its keeper has just died: try again")
        elif not self.is_starting:  # otherwise the two keepers' `Upgraded` could not be told apart
            self._send_upgrade()

    def abandon(self) -> None:
        """Release the socket without closing it, in a forked process."""
        if self._link is not None:
            self._link.sock.detach()

    def send(self, message: Message) -> None:
        """Send a message to the keeper, which is replaced if that fails."""
        if self._link is not None and not keeper.send(self._link, message):
            self._kill()

    def _send_upgrade(self) -> None:
        if self._upgrade is not None:
            self._start_timeout.start(_START_TIMEOUT)
            self.send(self._upgrade[0])

    def _finish_upgrade(self, error: str | None) -> None:
        if self._upgrade is not None:
            (_, then), self._upgrade = self._upgrade, None
            self._start_timeout.cancel()
            then(error)

    def _on_reply_timeout(self) -> None:
        if not self._start_timeout.pending:
            self._time_out("reply", _REPLY_TIMEOUT)

    def _time_out(self, action: str, seconds: float) -> None:
        log.error("the keeper timed out: it did not %s within %g s", action, seconds)
        self._kill()

    def _kill(self) -> None:
        if self._link is not None:
            kill(self._link.pidfd)

    def _adopt(self, link: ProcessLink) -> None:
        self._link = link
        link.sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDTIMEO, _SEND_TIMEOUT)
        link.sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, _SEND_BUFFER)
        self._loop.watch(link.sock.fileno(), select.EPOLLIN, partial(self._on_readable, link))
        self._forks.watch(link.pidfd, partial(self._on_exit, link))

    def _on_readable(self, link: ProcessLink, _: int) -> None:
        if not self._receive(link):
            self._loop.forget(link.sock.fileno())
            self._kill()

    def _receive(self, link: ProcessLink) -> bool:
        """Handle the keeper's pending messages. Returns False if it has closed its socket."""
        while True:
            try:
                message = codec.receive(link.sock, socket.MSG_DONTWAIT)
            except BlockingIOError:
                return True
            except EOFError:
                return False
            match message:
                case messages.HealthPong():
                    self.responses.on_pong(message)
                case messages.Dropped(key):
                    self._on_dropped(key)
                case messages.Upgraded() if self.is_starting:
                    self._on_ready()
                case messages.Upgraded():
                    self._finish_upgrade(None)
                case messages.UpgradeRefused(reason):
                    self._finish_upgrade(reason)

    def _on_ready(self) -> None:
        if self._was_executed and pinning.has_changed():
            self._kill()  # it may have loaded parts of another version
            return
        self._backoff.ready_at = time.monotonic()
        self._start_timeout.cancel()
        self._send_upgrade()

    def _on_dropped(self, key: str) -> None:
        for then in self._dropping.pop(key, ()):
            then()
        if not self._dropping:
            self._reply_timeout.cancel()

    def _on_exit(self, link: ProcessLink, status: Exit) -> None:
        self._receive(link)
        restart = partial(self._start, may_execute=not self.is_starting)
        self._loop.close_later([link.sock.detach()])
        self._link = None
        self._start_timeout.cancel()
        delay = self._backoff.on_exit(status, time.monotonic())
        log.error("the keeper %s; restarting it", self._backoff.crash_loop(time.monotonic()) or status)
        self._finish_upgrade("its keeper did not start: see the switch's log")
        for key in list(self._dropping):
            self._on_dropped(key)
        self.responses.reset()
        self.count_restart("keeper", str(status))
        if delay:
            self._loop.call_later(delay, restart)
        else:
            restart()

    def _start(self, *, may_execute: bool) -> None:
        """Start a new keeper, which inherits the stored state."""
        if has_changed := pinning.has_changed():
            log.warning("AppSwitch has changed in %s: to load it, run `appswitch up --upgrade`", contents.PATH)
        # "control" is stored once the switch is up. Until then, the stored settings are not enough to start it.
        self._was_executed = may_execute and not has_changed and "control" in self.stored
        try:
            link = self._fork()
        except OSError as error:
            log.error("the keeper cannot be started: %s", error)
            self.start_error = fork_failure(error)
            self._loop.call_later(FORK_RETRY, partial(self._start, may_execute=may_execute))
            return
        self.start_error = ""
        self._adopt(link)
        self._start_timeout.start(_START_TIMEOUT)

    def _fork(self) -> ProcessLink:
        """Fork a keeper, and return the link to it. Raises OSError."""
        ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_CLOEXEC)
        try:
            with theirs, closing_fd(os.pidfd_open(os.getpid())) as own_pidfd:
                body = partial(self._run_keeper, ProcessLink(theirs, os.getpid(), own_pidfd))
                pid = self._forks.fork(keeper.NAME, body, [*descriptors(self.stored), theirs.fileno(), own_pidfd])
        except OSError:
            ours.close()
            raise
        return ProcessLink(ours, pid, os.pidfd_open(pid))

    def _run_keeper(self, link: ProcessLink) -> None:
        if self._was_executed:
            keeper.execute(sys.executable, contents.PATH, self.stored, link)  # returns only on failure
        self._keeper_main(self.stored, link)
