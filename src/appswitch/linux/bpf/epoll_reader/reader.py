"""Runs the epoll reader's program. native/core/transports/epoll_reader.c has the same layout of its context."""

import ctypes
import struct
from typing import NamedTuple

from appswitch.linux.arch import NR
from appswitch.linux.libc import libc

#: A file with more registrations than this cannot be read.
MAX_REGISTRATIONS = 4
#: The program's context starts with the descriptor, and the results: count, references and identity.
HEADER = struct.Struct("=IiQQ")
#: Each registration follows in this form, which is that of `Registration`.
ENTRY = struct.Struct("=QIIQ")
#: The count of a reading that must not be used.
UNRELIABLE = -1

_PROG_TEST_RUN = 10
_CONTEXT_SIZE = HEADER.size + MAX_REGISTRATIONS * ENTRY.size
_ATTEMPTS = 3


class Registration(NamedTuple):
    """A file's entry in an epoll. `epoll` is that epoll's identity, and the rest is as in epoll_ctl(2)."""

    epoll: int
    number: int
    events: int
    data: int


class FileReading(NamedTuple):
    """The state of an open file.

    `references` counts its descriptors in all processes, and other users such as system calls in progress. If the file
    is an epoll, `identity` tells it from all others that exist. It is a kernel address, and must not leave the process.
    """

    references: int
    identity: int
    registrations: tuple[Registration, ...]


class EpollReader:
    """Reads files with the program whose descriptor is `fd`. The cost does not depend on the size of any epoll."""

    def __init__(self, fd: int) -> None:
        self.fd = fd
        self._context = ctypes.create_string_buffer(_CONTEXT_SIZE)
        self._attributes = struct.pack("=I36xI4xQ", fd, _CONTEXT_SIZE, ctypes.addressof(self._context))

    def read(self, fd: int) -> FileReading | None:
        """Read one of our descriptors. Return None if its registrations keep changing, or if there are too many."""
        for _ in range(_ATTEMPTS):
            HEADER.pack_into(self._context, 0, fd, UNRELIABLE, 0, 0)
            attributes = ctypes.create_string_buffer(self._attributes)
            if libc.syscall(NR.bpf, _PROG_TEST_RUN, attributes, len(self._attributes)) < 0:
                return None
            _, count, references, identity = HEADER.unpack_from(self._context)
            if count != UNRELIABLE:
                entries = ENTRY.iter_unpack(self._context.raw[HEADER.size : HEADER.size + count * ENTRY.size])
                return FileReading(references, identity, tuple(map(Registration._make, entries)))
        return None
