"""The supervisor's side of the line to its keeper: what is put here outlives both, one at a time.

What was put is in the kernel's hands when `put` returns, and the keeper's as soon as it looks. A keeper that dies,
takes nothing for a second or does not answer is replaced by one forked from here, which has inherited all of it.
"""

from __future__ import annotations

import logging
import os
import select
import socket
import struct
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any

from appswitch.channel import codec, messages
from appswitch.channel.codec import Message
from appswitch.linux.timers import Timer
from appswitch.switch import keeper
from appswitch.switch.fd_store import Item, Kept, Line, descriptors
from appswitch.switch.loop import Loop
from appswitch.switch.processes import Exit, kill
from appswitch.switch.supervisor.child import AGAIN, Deaths
from appswitch.switch.supervisor.forks import Forks

log = logging.getLogger("appswitch.supervisor")

#: Seconds (and microseconds) that the keeper may take to make room for a message (SO_SNDTIMEO).
_PATIENCE = struct.pack("@ll", 1, 0)
#: Bytes of messages that wait for it, if the host allows so many: another version's takes seconds to begin.
_ROOM = 4 << 20
#: Seconds for it to close copies when somebody waits for that.
_ANSWERED = 3.0
#: Seconds for a keeper of another version to begin: fewer than its client waits (client.TIMEOUT).
_REPLACED = 15.0


class KeeperLink:
    """`keep` is the keeper's work, in a process of its own."""

    def __init__(
        self,
        loop: Loop,
        kept: Kept,
        line: Line,
        keep: Callable[[Kept, Line], None],
        forks: Forks,
        succeeded: Callable[[str | None], None],
    ) -> None:
        """`succeeded` is told the outcome of `replace`: None, or why not."""
        self._loop, self._keep, self._forks, self._succeeded = loop, keep, forks, succeeded
        self.kept = kept
        self._line: Line | None = None
        self._dropping: dict[str, list[Callable[[], None]]] = {}
        self._deaths = Deaths()
        self._replacing = False
        self._replace_timeout = Timer(loop, self._kill)
        self._answer_timeout = Timer(loop, self._on_no_answer)
        self._adopt(line)

    @property
    def pid(self) -> int:
        """The keeper's; 0 when there is none just now."""
        return self._line.pid if self._line is not None else 0

    @property
    def restarts(self) -> int:
        """How often a process of the switch was started again."""
        item = self.kept.get("restarts")
        return item.document["count"] if item is not None else 0

    def count_restart(self) -> None:
        self.put("restarts", {"count": self.restarts + 1})

    def put(self, key: str, document: dict[str, Any], fds: Iterable[int] = ()) -> None:
        """Keep copies of these descriptors, which stay the caller's to close: not before `drop`, or another `put`."""
        item = self.kept[key] = Item(document, list(fds))
        self.tell(messages.Put(key, document, item.fds))

    def drop(self, key: str, then: Callable[[], None] | None = None) -> None:
        """Keep it no more; `then` is called when the copies are closed."""
        self.kept.pop(key, None)
        if then is not None and self._line is not None:
            self._dropping.setdefault(key, []).append(then)
            if not self._answer_timeout.pending:
                self._answer_timeout.start(_ANSWERED)
        elif then is not None:
            then()
        self.tell(messages.Drop(key, answer=then is not None))

    def sync(self, then: Callable[[], None]) -> None:
        """Call `then` when the keeper has read all messages so far, or has died and is about to be replaced."""
        self.drop("sync", then)

    def replace(self, python: str, path: str) -> None:
        """Have the keeper become that of the version of AppSwitch installed at `path`."""
        self._replacing = True
        self._replace_timeout.start(_REPLACED)
        self.tell(messages.Upgrade(python, path))
        if self._line is None:
            self._settle("its keeper has just died: try again")

    def _on_no_answer(self) -> None:
        if not self._replacing:
            self._kill()

    def abandon(self) -> None:
        """In a forked process: let go of every descriptor without closing it."""
        if self._line is not None:
            self._line.sock.detach()

    def tell(self, message: Message) -> None:
        if self._line is not None and not keeper.tell(self._line, message):
            self._kill()

    def _kill(self) -> None:
        """It is of no more use; another will take its place."""
        if self._line is not None:
            kill(self._line.pidfd)

    def _adopt(self, line: Line) -> None:
        self._line = line
        line.sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDTIMEO, _PATIENCE)
        line.sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, _ROOM)
        self._loop.watch(line.sock.fileno(), select.EPOLLIN, partial(self._on_word, line))
        self._forks.watch(line.pidfd, partial(self._on_death, line))

    def _on_word(self, line: Line, _: int) -> None:
        if not self._hear(line):
            self._loop.forget(line.sock.fileno())
            self._kill()

    def _hear(self, line: Line) -> bool:
        """Copies have been closed, or another version's keeper has begun or not; False at the end of its words."""
        while True:
            try:
                message = codec.receive(line.sock, socket.MSG_DONTWAIT)
            except BlockingIOError:
                return True
            except EOFError:
                return False
            match message:
                case messages.Dropped(key):
                    self._dropped(key)
                case messages.Upgraded():
                    self._settle(None)
                case messages.UpgradeRefused(reason):
                    self._settle(reason)

    def _on_death(self, line: Line, status: Exit) -> None:
        self._hear(line)  # what it said last
        log.error("the keeper %s; restarting it", status)
        self._loop.close_later([line.sock.detach()])
        self._line = None
        if self._replacing:
            self._settle("its keeper did not start: see the switch's log")
        for key in list(self._dropping):
            self._dropped(key)
        self.count_restart()
        self._deaths.note()
        delay = self._deaths.pause()
        if delay:
            self._loop.call_later(delay, self._start)
        else:
            self._start()

    def _dropped(self, key: str) -> None:
        """No keeper has copies any more."""
        for then in self._dropping.pop(key, ()):
            then()
        if not self._dropping:
            self._answer_timeout.cancel()

    def _settle(self, refusal: str | None) -> None:
        if self._replacing:
            self._replacing = False
            self._replace_timeout.cancel()
            self._succeeded(refusal)

    def _start(self) -> None:
        """Start another keeper, which inherits what is kept."""
        ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_CLOEXEC)
        own = os.pidfd_open(os.getpid())
        body = partial(self._keep, self.kept, Line(theirs, os.getpid(), own))
        try:
            with theirs:
                pid = self._forks.fork(keeper.NAME, body, [*descriptors(self.kept), theirs.fileno(), own])
        except OSError as error:
            ours.close()
            log.error("the keeper cannot be started: %s", error)
            self._loop.call_later(AGAIN, self._start)
            return
        finally:
            os.close(own)
        self._adopt(Line(ours, pid, os.pidfd_open(pid)))
