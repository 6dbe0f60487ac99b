"""Inspects and edits another process's epoll(7) registrations, and tests whether a file has other references.

The worker (the process that answers a program's system calls) needs this when it replaces the program's socket: the
registrations must move to the new socket. In this file, `number` and `epoll_number` are descriptor numbers in the
program, and `epoll` is our own copy of its epoll descriptor.
"""

import ctypes
import errno
import fcntl
import os
import select
import struct
from typing import NamedTuple

from appswitch.linux.arch import NR
from appswitch.linux.libc import last_error, libc
from appswitch.linux.process import child

_KCMP_FILE = 0
_KCMP_EPOLL_TFD = 7
EVENTPOLL = "anon_inode:[eventpoll]"
CTL_ADD, CTL_DEL, CTL_MOD = 1, 2, 3
_epoll_ctl = libc.epoll_ctl
_epoll_ctl.argtypes = (ctypes.c_int, ctypes.c_int, ctypes.c_int, ctypes.c_char_p)
EVENT = struct.Struct("=IQ" if os.uname().machine == "x86_64" else "I4xQ")  # packed only on x86-64

#: Our descriptor numbers that `_borrow_number` must not use, because their files have record locks. Closing any
#: descriptor of a file releases all of those (fcntl(2)).
never_lent: set[int] = set()
#: Seconds for the child that uses such a number in our place.
_CHILD_TIMEOUT = 30.0
_ALWAYS_READY = select.EPOLLOUT | select.EPOLLHUP
#: epoll always reports these events, unless EPOLLONESHOT has fired.
_IMPLICIT_EVENTS = select.EPOLLERR | select.EPOLLHUP


class _KcmpEpollSlot(ctypes.Structure):
    _fields_ = (("efd", ctypes.c_uint32), ("tfd", ctypes.c_uint32), ("toff", ctypes.c_uint32))


def registered(tid: int, epoll_number: int, number: int, ours: int) -> bool | None:
    """Return whether the file of our descriptor `ours` is registered under `number` in the thread's epoll (kcmp(2)).

    Return None if `epoll_number` is not, or no longer, an epoll.
    """
    slot = _KcmpEpollSlot(epoll_number, number, 0)
    while True:
        result = libc.syscall(NR.kcmp, os.getpid(), tid, _KCMP_EPOLL_TFD, ours, ctypes.byref(slot))
        if result == 0:
            return True
        if result < 0:
            return False if ctypes.get_errno() == errno.ENOENT else None
        slot.toff += 1  # another file was registered under the same number; try the next one


def is_epoll(tid: int, number: int) -> bool:
    """Return whether a thread's descriptor is an epoll."""
    try:
        return os.readlink(f"/proc/{tid}/fd/{number}") == EVENTPOLL
    except OSError:
        return False


def is_same(first: tuple[int, int], second: tuple[int, int]) -> bool:
    """Return whether two descriptors, each given as a thread and a number, refer to one open file (kcmp(2))."""
    return bool(libc.syscall(NR.kcmp, first[0], second[0], _KCMP_FILE, first[1], second[1]) == 0)


def add(epoll: int, fd: int, events: int, data: int) -> None:
    """Register a descriptor with arbitrary user data. select.epoll always uses the descriptor's number."""
    _control(epoll, CTL_ADD, fd, events, data)


def modify(epoll: int, fd: int, events: int, data: int) -> None:
    _control(epoll, CTL_MOD, fd, events, data)


def _control(epoll: int, operation: int, fd: int, events: int, data: int) -> None:
    if _epoll_ctl(epoll, operation, fd, EVENT.pack(events, data)) < 0:
        raise last_error()


class LastReference:
    """Detects whether a descriptor of ours is the last reference to its open file.

    An epoll registration lives as long as the file. So we register it, close it, and check whether it still reports.
    """

    __slots__ = ("_epoll", "fd")

    def __init__(self) -> None:
        self._open_epoll()

    def _open_epoll(self) -> None:
        self._epoll = select.epoll()
        self.fd = self._epoll.fileno()

    def close_and_check(self, fd: int) -> bool:
        """Close `fd`, and return whether it was the last reference. It must always be ready, like a new socket."""
        try:
            self._epoll.register(fd, _ALWAYS_READY)
        finally:
            os.close(fd)
        if not self._epoll.poll(0, 1):
            return True
        self._epoll.close()  # the registration can no longer be removed, so start a new epoll
        self._open_epoll()
        return False


def registration(fdinfo: int, number: int) -> tuple[tuple[int, int] | None, int]:
    """Return the events and data of `number` in an epoll or None, and the length of its open `fdinfo` file.

    Keep that file open. With each new one, the kernel lists the epoll repeatedly, until its buffer is large enough.
    """
    data = os.pread(fdinfo, size := 1 << 16, 0)
    while len(data) == size:  # the kernel continues from the text that it has generated
        data += os.pread(fdinfo, size, size)
        size *= 2
    found = data.partition(b"\ntfd: %8d " % number)[2].split(maxsplit=4)  # proc_pid_fdinfo(5)
    return (int(found[1], 16), int(found[3], 16)) if found else None, len(data)


class EpollItem(NamedTuple):
    """One epoll registration: the descriptor number under which it was made, its events and its data (epoll_ctl(2))."""

    number: int
    events: int
    data: int

    @property
    def armed(self) -> bool:
        """False if EPOLLONESHOT has disabled it. Another process cannot recreate such a registration."""
        return bool(self.events & _IMPLICIT_EVENTS)


def items(tid: int, epoll_number: int, inode: int) -> tuple[list[EpollItem], int]:
    """Return all registrations of a file in the thread's epoll, even under numbers that have since been closed.

    Also return the size of the whole listing, which the kernel generates while it holds the epoll's lock.
    """
    with open(f"/proc/{tid}/fdinfo/{epoll_number}", "rb") as file:
        data = file.read()
    registrations = []
    for line in data.splitlines() if b" ino:%x " % inode in data else ():
        if line.startswith(b"tfd:") and b" ino:%x " % inode in line:
            _, number, _, events, _, user_data, *_ = line.split()
            registrations.append(EpollItem(int(number), int(events, 16), int(user_data, 16)))
    return registrations, len(data)


def data_of(fdinfo: str) -> set[int]:
    """Return the user data of all registrations in an epoll, given the path of its fdinfo file."""
    with open(fdinfo, "rb") as file:
        return {int(line.split()[5], 16) for line in file if line.startswith(b"tfd:")}


def put(epoll: int, item: EpollItem, new: int) -> None:
    """Register our descriptor `new` in a program's epoll, as if the program had registered it at `item.number`."""
    _change_at_number(epoll, item.number, (new, CTL_ADD, item.events, item.data))


def update(epoll: int, item: EpollItem, fd: int) -> None:
    """Change the events and the data of a registration that `put` has made."""
    _change_at_number(epoll, item.number, (fd, CTL_MOD, item.events, item.data))


def take(epoll: int, number: int, fd: int) -> None:
    """Remove the registration of our `fd` under the program's `number`, if there is one."""
    try:
        _change_at_number(epoll, number, (fd, CTL_DEL, 0, 0))
    except FileNotFoundError:
        pass


def move(epoll: int, number: int, old: int, new: int, events: int, data: int) -> None:
    """Replace the registration of `old` under `number` in a program's epoll with one of `new`."""
    _change_at_number(epoll, number, (new, CTL_ADD, events, data), (old, CTL_DEL, 0, 0))


def move_if_present(epoll: int, item: EpollItem, old: int, new: int) -> bool:
    """Like `move`, but return False and change nothing if `old` is not registered."""
    try:
        _change_at_number(epoll, item.number, (old, CTL_DEL, 0, 0), (new, CTL_ADD, item.events, item.data))
    except FileNotFoundError:
        return False
    return True


_Change = tuple[int, int, int, int]
"""One call of epoll_ctl: our descriptor, the operation, the events and the user data."""


def _change_at_number(epoll: int, number: int, *changes: _Change) -> None:
    """Apply changes to the registrations under the program's descriptor `number`.

    epoll identifies a registration by file and number, so we must briefly have each file at that number ourselves. If
    the number is in `never_lent`, a child process does this instead.
    """
    if epoll == number:
        raise ValueError("the epoll itself is at that number")
    if number not in never_lent:
        _borrow_number(epoll, number, changes)
        return

    def change() -> child.ChildResult:
        try:
            _borrow_number(epoll, number, changes)
        except OSError as error:
            return child.ChildResult(b"%d" % (error.errno or errno.EIO))
        return child.ChildResult(b"0")

    try:
        code = int(child.run("changing an epoll", change, _CHILD_TIMEOUT).data)
    except child.ChildFailed as failure:
        failure.print()
        code = errno.EIO
    if code:
        raise OSError(code, os.strerror(code))


def _borrow_number(epoll: int, number: int, changes: tuple[_Change, ...]) -> None:
    """Put each file at `number` in turn and call epoll_ctl, then restore our own descriptor at that number."""
    above = number + 1  # the copies must not land on `number` itself
    copies = [fcntl.fcntl(fd, fcntl.F_DUPFD_CLOEXEC, above) for fd, _operation, _events, _data in changes]
    try:
        saved = fcntl.fcntl(number, fcntl.F_DUPFD_CLOEXEC, above)
    except OSError:
        saved = -1  # we have nothing at that number
    try:
        for fd, (_, operation, events, data) in zip(copies, changes, strict=True):
            os.dup2(fd, number, inheritable=False)
            _control(epoll, operation, number, events, data)
    finally:
        for fd in copies:
            os.close(fd)
        if saved >= 0:
            os.dup2(saved, number, inheritable=False)
            os.close(saved)
        else:
            os.close(number)
