"""Loads the epoll reader's program, and compares its readings with registrations that are known."""

import os
import select
import socket

from appswitch.linux.bpf import loader
from appswitch.linux.bpf.epoll_reader import bytecode, offsets
from appswitch.linux.bpf.epoll_reader.reader import EpollReader, Registration
from appswitch.linux.libc import closing_fd
from appswitch.linux.process import epoll

_PROG_TYPE_SYSCALL, _SLEEPABLE = 31, 1 << 4
_IMPLICIT_EVENTS = select.EPOLLERR | select.EPOLLHUP
#: Every byte of these differs, so that a field that is off by a few bytes is noticed.
_FIRST_DATA, _SECOND_DATA = 0x0123456789ABCDEF, 0xFEDCBA9876543210


class ReaderUnavailable(Exception):
    """The program cannot be used here. The message is a clause that says why."""


def load_tested() -> int:
    """Return the descriptor of a program that has passed the test. Raises ReaderUnavailable."""
    try:
        kernel_offsets = offsets.of_this_kernel()
    except OSError as error:
        raise ReaderUnavailable(
            f"{offsets.PATH} cannot be read ({error.strerror}): use a kernel with CONFIG_DEBUG_INFO_BTF"
        ) from None
    except offsets.UnknownLayout as error:
        raise ReaderUnavailable(f"this kernel's BTF does not fit ({error}): try a newer AppSwitch") from None
    return load_for(kernel_offsets)


def load_for(kernel_offsets: offsets.KernelOffsets) -> int:
    """Like `load_tested`, with these offsets."""
    fd = load_program(bytecode.assemble(kernel_offsets))
    if not _passes(EpollReader(fd)):
        os.close(fd)
        raise ReaderUnavailable("it fails its self-test on this kernel: try a newer AppSwitch")
    return fd


def load_program(code: bytes) -> int:
    """Load the assembled program without testing it. Raises ReaderUnavailable."""
    try:
        return loader.load("appswitch_epoll", code, _PROG_TYPE_SYSCALL, flags=_SLEEPABLE, license_name=bytecode.LICENSE)
    except OSError as error:
        raise ReaderUnavailable(
            f"the kernel refuses its BPF program ({os.strerror(error.errno or 0)}): "
            "give the switch CAP_BPF and CAP_PERFMON, on a kernel that is not locked down for confidentiality"
        ) from None


def _passes(reader: EpollReader) -> bool:
    """Return whether the readings follow a socket through dup() and each operation of epoll_ctl()."""

    def reads(references: int, *registrations: Registration) -> bool:
        reading = reader.read(sock.fileno())
        if reading is None:
            return False
        return reading.references == references and sorted(reading.registrations) == sorted(registrations)

    def register(where: select.epoll, number: int, events: int, data: int) -> Registration:
        epoll.add(where.fileno(), number, events, data)
        reading = reader.read(where.fileno())
        return Registration(reading.identity if reading else 0, number, events | _IMPLICIT_EVENTS, data)

    with socket.socket(socket.AF_UNIX) as sock, select.epoll() as one, select.epoll() as another:
        results = [reads(1)]
        first = register(one, sock.fileno(), select.EPOLLIN | select.EPOLLET, _FIRST_DATA)
        results.append(reads(1, first))
        with closing_fd(os.dup(sock.fileno())) as duplicate:
            second = register(another, duplicate, select.EPOLLOUT, _SECOND_DATA)
            results += [reads(2, first, second), first.epoll != second.epoll]
            epoll.modify(one.fileno(), sock.fileno(), select.EPOLLRDHUP, _SECOND_DATA)
            another.unregister(duplicate)
        results.append(reads(1, first._replace(events=select.EPOLLRDHUP | _IMPLICIT_EVENTS, data=_SECOND_DATA)))
        one.unregister(sock)
        results.append(reads(1))
    return all(results)
