"""Forks the *delegates* that carry out commands with the modules which the runner has loaded (`launch/delegation.py`).

Only a caller with the runner's own user and view of the files gets one. Any other could read through it what its own
sandbox hides. A program under AppSwitch cannot even connect, because it has another network namespace.
"""

import fcntl
import marshal
import os
import signal
import socket
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from importlib import import_module
from typing import Any

from appswitch.app import delegate
from appswitch.control import wire
from appswitch.launch import confine, delegation
from appswitch.linux.events.acceptor import Acceptor
from appswitch.linux.events.event_loop import EventLoop
from appswitch.linux.process import processes
from appswitch.util.installation import pinning

_PROCESS_NAME = "appswitch"
_BACKLOG = 64


class Delegates:
    """`admits_programs` returns whether the copy stays up by itself, and `app run` has nothing to wait for."""

    def __init__(self, loop: EventLoop, folder: str, admits_programs: Callable[[], bool]) -> None:
        """Raises OSError, as it does if another copy of the folder has the address."""
        self._loop = loop
        self._admits_programs = admits_programs
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as listener:
            listener.bind(delegation.address_of(os.path.realpath(folder)))
            listener.listen(_BACKLOG)
            self._acceptor = Acceptor(loop, listener.detach(), self._on_accept)
        self._acceptor.start()

    def close(self) -> None:
        self._acceptor.stop()
        os.close(self._acceptor.fd)

    def _on_accept(self, fd: int, _address: object) -> None:
        with socket.socket(fileno=fd) as sock, suppress(OSError):  # the caller then does its work itself
            pid, uid = wire.peer_credentials(sock)
            if uid == os.geteuid() and _view_of(pid) == _view_of(os.getpid()):
                serve = partial(_serve, sock, admits_programs=self._admits_programs())
                pidfd = os.pidfd_open(processes.fork(_PROCESS_NAME, serve, [fd], lambda: None))
                self._loop.on_readable(pidfd, partial(self._reap, pidfd))

    def _reap(self, pidfd: int) -> None:
        self._loop.forget(pidfd)
        processes.reap(pidfd)
        os.close(pidfd)


def _view_of(pid: int) -> list[tuple[int, int]]:
    """Identify a process's root folder, and its namespaces for mounts, users and processes. Raises OSError."""
    found = (os.stat(f"/proc/{pid}/{name}") for name in ("root", "ns/mnt", "ns/user", "ns/pid"))
    return [(each.st_dev, each.st_ino) for each in found]


def _serve(sock: socket.socket, *, admits_programs: bool) -> None:
    if pinning.has_changed():  # the caller is of another version
        return
    pinning.unpin()
    os.setsid()  # the runner's terminal is not the caller's
    with suppress(OSError, EOFError):  # the caller has gone
        sock.setblocking(True)
        sock.sendall(delegation.GREETING)
        size, fds, _, _ = socket.recv_fds(sock, 8, 4)
        arguments, variables, umask = marshal.loads(sock.recv(int.from_bytes(size), socket.MSG_WAITALL))
        outcome = None
        if len(fds) == 4 and (admits_programs or arguments[1] != "run"):
            _take_over(sock, fds, variables, umask)
            outcome = _carry_out(arguments)
            fcntl.fcntl(sock, fcntl.F_SETFL, 0)
        sock.sendall(marshal.dumps(outcome))
        if isinstance(outcome, tuple):  # the program need not wait until this process has freed its memory
            sock.shutdown(socket.SHUT_WR)


def _take_over(sock: socket.socket, fds: list[int], variables: dict[bytes, bytes], umask: int) -> None:
    """Give this process what the caller has inherited, and let it end with the caller, as at Ctrl-C."""
    *streams, folder = fds
    os.fchdir(folder)
    for number, fd in enumerate(streams):
        os.dup2(fd, number)
    for fd in fds:
        os.close(fd)
    sys.stdout = os.fdopen(1, "w", closefd=False)
    sys.stderr = os.fdopen(2, "w", buffering=1, errors="backslashreplace", closefd=False)
    os.umask(umask)
    confine.replace_environment({os.fsdecode(name): os.fsdecode(value) for name, value in variables.items() if name})
    signal.signal(signal.SIGIO, signal.SIG_DFL)
    fcntl.fcntl(sock, fcntl.F_SETOWN, os.getpid())
    fcntl.fcntl(sock, fcntl.F_SETFL, os.O_ASYNC)


def _carry_out(arguments: list[str]) -> Any:
    """Run a command line, and return the answer for its caller."""
    delegate.begin()
    sys.argv[1:] = arguments
    folder = os.stat(".")
    try:
        return import_module("appswitch.cli.main").main()
    except delegate.CommandDeclined:
        return None
    except delegate.Execution as execution:
        return execution.argv, execution.env, "" if os.path.samestat(folder, os.stat(".")) else os.getcwd()
    except SystemExit as end:
        return end.code
    finally:
        with suppress(OSError):  # the command has reported it
            sys.stdout.flush()
