"""Tracks which of the local TCP connections that a program has accepted are still open.

The server's socket of such a connection belongs to the client's network namespace. The server's worker cannot list that
namespace if another worker serves the client, or if the client has exited. So each accepted socket is added to an epoll
that is never waited on. The kernel removes the entry when the socket's last descriptor is closed (epoll(7)).
"""

import os
import select
from contextlib import suppress

from appswitch.linux.process import epoll
from appswitch.trap.program import TrappedProgram
from appswitch.trap.supervisor_link import SupervisorLink

_PREFIX = "accepted-"


def key_of(program: int) -> str:
    """Return the key under which the supervisor stores a program's epoll."""
    return f"{_PREFIX}{program}"


class AcceptedSockets:
    """One epoll for each server program, to avoid lock contention. Other workers read it by a link in `directory`."""

    def __init__(self, directory: str, supervisor: SupervisorLink) -> None:
        self._directory, self._supervisor = directory, supervisor
        self._epolls: dict[int, int] = {}
        self._exited: set[int] = set()
        #: SO_COOKIEs of sockets whose epoll was lost with the previous worker. They always count as open.
        self.untracked: set[int] = set()

    def add(self, program: TrappedProgram, fd: int, cookie: int) -> None:
        """Track a socket. If resources are short it stays untracked, and may lose its record (`calls.names`)."""
        with suppress(OSError):
            if program.accepted < 0:
                with select.epoll() as created:
                    self.resume(program, os.dup(created.fileno()))
                self._supervisor.store(key_of(program.number), program.number, [program.accepted])
            epoll.add(program.accepted, fd, select.EPOLLONESHOT, cookie)

    def resume(self, program: TrappedProgram, fd: int) -> None:
        """Take ownership of the program's epoll, and link to its fdinfo, which lists each socket's SO_COOKIE."""
        program.accepted = self._epolls[program.number] = fd
        link = self._link(program.number)
        with suppress(OSError):  # the disk is full
            os.symlink(f"/proc/{os.getpid()}/fdinfo/{fd}", f"{link}.{os.getpid()}")
            os.replace(f"{link}.{os.getpid()}", link)

    def all_cookies(self) -> set[int]:
        """Return the cookies of the open sockets of all workers' programs."""
        names = (name.removeprefix(_PREFIX) for name in os.listdir(self._directory))
        programs = {*self._epolls, *(int(name) for name in names if name.isdigit())}
        return set().union(*map(self.cookies, programs))

    def cookies(self, program: int) -> set[int]:
        """Return the cookies of any worker's program's open sockets. Raises OSError if out of descriptors."""
        fd = self._epolls.get(program)
        try:
            return epoll.data_of(self._link(program) if fd is None else f"/proc/self/fdinfo/{fd}")
        except FileNotFoundError, ProcessLookupError, PermissionError:
            return set()  # it has accepted none, or its worker is restarting

    def forget_program(self, program: int) -> None:
        """Note that a program has exited. Its epoll stays while sockets that it passed to other programs are open."""
        if program in self._epolls:
            self._exited.add(program)
        self._close_unused()

    def tracks_exited(self) -> bool:
        """Return whether a socket that an exited program accepted is still open."""
        self._close_unused()
        return bool(self._exited)

    def _close_unused(self) -> None:
        for number in list(self._exited):
            with suppress(OSError):
                if not self.cookies(number):
                    self._exited.remove(number)
                    os.close(self._epolls.pop(number))
                    os.unlink(self._link(number))

    def _link(self, program: int) -> str:
        return f"{self._directory}/{key_of(program)}"
