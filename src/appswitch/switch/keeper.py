"""The keeper: a process that does nothing but hold copies of what must survive the supervisor, and start it again.

It is the supervisor's parent, and a supervisor that dies has its successor forked here, which inherits all that is
kept. When the keeper dies, the supervisor forks another, which then holds the same (`supervisor.keeper_link`).
"""

from __future__ import annotations

import gc
import json
import logging
import os
import select
import signal
import socket
import time
from collections.abc import Callable
from functools import partial

from appswitch.channel import codec, messages
from appswitch.channel.codec import Message
from appswitch.control.errors import SwitchError
from appswitch.linux import control_groups
from appswitch.switch.fd_store import Item, Kept, Line, descriptors
from appswitch.switch.processes import fork, kill, reap, set_process_name
from appswitch.switch.supervisor.child import AGAIN, Deaths

log = logging.getLogger("appswitch.supervisor")

NAME = "appswitch-keep"
#: What becomes the keeper of the version installed at argv[1].
_SUCCEED = (
    "import sys; sys.path.insert(0, sys.argv[1]); from appswitch.switch import daemon; daemon.succeed(int(sys.argv[2]))"
)


class Keeper:
    """`supervise` is the supervisor, to be run in a process of its own. `kept` is what it begins with."""

    def __init__(self, supervise: Callable[[Kept, Line], None], kept: Kept) -> None:
        self._supervise, self._kept = supervise, kept
        self._ready: Callable[[], None] | None = None
        self._failure = "the switch exited before it was up: see its log"
        self._over = False
        self._deaths = Deaths()
        self._line: Line | None = None
        self._wake_r, self._wake_w = socket.socketpair()

    def begin(self, ready: Callable[[], None]) -> None:
        """Start the switch, and serve until it is down. SwitchError when it does not come up; `ready`: it has."""
        self._ready = ready
        self._serve()

    def go_on(self, line: Line) -> None:
        """Serve in a dead keeper's place, until the switch is down."""
        self._line = line
        self._serve()

    def take_over(self, line: Line) -> None:
        """Serve in place of another version's keeper, until the switch is down.

        Its supervisor excuses late answers only until `Upgraded`. If it killed this keeper after that, no process
        would be left. So everything that it has asked meanwhile is answered first.
        """
        self._line = line
        self._prepare()
        self._hear(line)
        tell(line, messages.Upgraded())
        self._loop()

    def _serve(self) -> None:
        self._prepare()
        self._loop()

    def _prepare(self) -> None:
        set_process_name(NAME)
        gc.collect()
        gc.freeze()  # what is there now stays: a supervisor is to be forked without delay
        for sock in (self._wake_r, self._wake_w):
            sock.setblocking(False)
        signal.set_wakeup_fd(self._wake_w.fileno(), warn_on_full_buffer=False)
        for number in (signal.SIGTERM, signal.SIGINT):
            signal.signal(number, lambda *_: None)
        signal.signal(signal.SIGHUP, signal.SIG_IGN)

    def _loop(self) -> None:
        while not self._over:
            if self._line is None:
                self._start()
            else:
                self._attend(self._line)
        if "settings" in self._kept:
            control_groups.dissolve(self._kept["settings"].document["run_dir"])

    def _start(self) -> None:
        """Start the supervisor, as soon as a process can be had."""
        ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_CLOEXEC)
        own = os.pidfd_open(os.getpid())
        body = partial(self._supervise, self._kept, Line(theirs, os.getpid(), own))
        try:
            with theirs:
                pid = fork("appswitch-sup", body, [*descriptors(self._kept), theirs.fileno(), own], self._let_go)
        except OSError as error:
            ours.close()
            log.error("the supervisor cannot be started: %s", error)
            time.sleep(AGAIN)
            return
        finally:
            os.close(own)
        self._line = Line(ours, pid, os.pidfd_open(pid))

    def _let_go(self) -> None:
        """In a forked process: make nothing here close a descriptor, for the numbers will be other files'."""
        self._wake_r.detach()
        self._wake_w.detach()

    def _attend(self, line: Line) -> None:
        """Wait for a word of the supervisor's, its end, or a signal."""
        poll = select.poll()
        for fd in (line.pidfd, line.sock.fileno(), self._wake_r.fileno()):
            poll.register(fd, select.POLLIN)
        while not self._over and self._line is not None:
            ready = {fd for fd, _ in poll.poll()}
            if self._wake_r.fileno() in ready:
                self._on_signal(line)
            if line.pidfd in ready:
                self._hear(line)  # what it said last
                self._bury(line)
            elif line.sock.fileno() in ready and not self._hear(line):
                # It says nothing any more: it is dying; should it not be, it is of no more use.
                poll.unregister(line.sock)
                kill(line.pidfd)

    def _on_signal(self, line: Line) -> None:
        """SIGTERM or SIGINT: take the switch down, even if the supervisor has just died."""
        self._kept["end"] = Item()
        try:
            self._wake_r.recv(64)
            signal.pidfd_send_signal(line.pidfd, signal.SIGTERM)
        except (BlockingIOError, ProcessLookupError):
            pass

    def _hear(self, line: Line) -> bool:
        """Do what it has said; False when it will say nothing more."""
        while not self._over:
            try:
                message = codec.receive(line.sock, socket.MSG_DONTWAIT)
            except BlockingIOError:
                return True
            except EOFError:
                return False
            except codec.InvalidMessage as error:
                log.error("invalid message from the supervisor: %s", error)
            else:
                self._obey(line, message)
        return True

    def _obey(self, line: Line, message: Message) -> None:
        match message:
            case messages.Put(key, document, fds):
                self._close(key)
                self._kept[key] = Item(document, fds)
            case messages.Drop(key, answer):
                self._close(key)
                if answer:
                    tell(line, messages.Dropped(key))
            case messages.Up() if self._ready is not None:
                self._ready()
                self._ready = None
            case messages.StartFailed(reason):
                self._failure = reason
            case messages.Upgrade(python, path):
                self._become(line, python, path)
            case messages.Down():
                self._over = True

    def _become(self, line: Line, python: str, path: str) -> None:
        """Let the version of AppSwitch that is installed at `path` take this place, with all that is kept."""
        fds = [*descriptors(self._kept), line.sock.fileno(), line.pidfd]
        try:
            memory = os.memfd_create("appswitch-kept", 0)
            with open(memory, "w", encoding="ascii", closefd=False) as file:
                document = {key: [item.document, item.fds] for key, item in self._kept.items()}
                json.dump({"kept": document, "line": [line.sock.fileno(), line.pid, line.pidfd]}, file)
            for fd in fds:
                os.set_inheritable(fd, True)
            os.execv(python, [python, "-P", "-c", _SUCCEED, path, str(memory)])
        except OSError as error:
            log.error("%s cannot be executed: %s", python, error)
            tell(line, messages.UpgradeRefused(f"{python} cannot be executed: {error.strerror}"))
            for fd in fds:
                os.set_inheritable(fd, False)

    def _close(self, key: str) -> None:
        for fd in self._kept.pop(key, Item()).fds:
            os.close(fd)

    def _bury(self, line: Line) -> None:
        """The supervisor has ended: another is to take its place, unless it has never been up."""
        how = reap(line.pidfd)
        line.sock.close()
        os.close(line.pidfd)
        self._line = None
        if self._over:
            return
        if self._ready is not None:
            raise SwitchError(self._failure)
        if "way" in self._kept:
            return
        log.error("the supervisor %s; restarting it", how)
        self._deaths.note()
        time.sleep(self._deaths.pause())


def inherited(memory: int) -> tuple[Kept, Line]:
    """What a keeper of another version left in this file, whose process this is now."""
    with open(memory, "r+", encoding="ascii") as file:
        file.seek(0)
        found = json.load(file)
    kept = {key: Item(document, fds) for key, (document, fds) in found["kept"].items()}
    sock, pid, pidfd = found["line"]
    for fd in [*descriptors(kept), sock, pidfd]:
        os.set_inheritable(fd, False)
    return kept, Line(socket.socket(fileno=sock), pid, pidfd)


def tell(line: Line, message: Message) -> bool:
    """Whether it was sent; the other side need not live for it, if somebody will have its descriptors."""
    try:
        codec.send(line.sock, message)
    except OSError:
        return False
    return True
