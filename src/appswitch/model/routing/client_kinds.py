"""Classifies a process by what its non-blocking connects make of a failover, and of a server that closes at once.

The fast way to fail over connects the program's own socket again, so poll() reports the first instance's error for a
moment, although SO_ERROR then gives 0. A placeholder hides that error. But it is slower, and can be replaced only if
the client reads SO_ERROR before it uses the socket. tests/system/hosts/test_hosts_failover_clients.py tries the
clients that are named here.

A Unix pair reports POLLHUP as soon as the server has closed. Java and Bun take that for a failed connect, although the
reply is there to read, so they get TCP. So do the clients and servers of .NET, which aborts connections with
connect(AF_UNSPEC): a Unix pair cannot reset a peer that has half-closed.
"""

from __future__ import annotations

import re
from enum import Enum, auto


class ClientKind(Enum):
    #: It gives up at POLLERR or POLLHUP, or if its first write would block. It always reads SO_ERROR.
    STRICT = auto()
    #: It believes SO_ERROR, or retries by itself.
    TOLERANT = auto()
    UNKNOWN = auto()


_STRICT_FILES = re.compile(r"/(?:libcurl[-.]|libjvm\.so|(?:curl|git-remote-https?|java|pgbouncer)$)", re.MULTILINE)
_TOLERANT_EXECUTABLES = re.compile(r"(?:python|php|php-fpm)[0-9.t]*|node|nginx|haproxy|psql")
#: The type and name of the ELF note with Go's build ID.
_GO_NOTE = b"\4\0\0\0Go\0\0"
_JAVA_FILES = re.compile(r"/(?:libjvm\.so|java(?: \(deleted\))?$)", re.MULTILINE)
#: The runtime of .NET, or the memory for its compiled code, which an application in a single file has too.
_DOTNET_FILES = re.compile(r"/libcoreclr\.so|/memfd:doublemapper")
#: The version of Bun's exported symbols. A program that Bun has compiled into one file has it too, under any name.
_BUN_SYMBOL_VERSION = re.compile(rb"\0BUN_[0-9]+\.[0-9]")


def classify(executable: str, memory_map: str, first_page: bytes) -> ClientKind:
    """Return the kind of a process, given its executable's path and first page, and its /proc/PID/maps."""
    if _STRICT_FILES.search(memory_map):
        return ClientKind.STRICT
    if _TOLERANT_EXECUTABLES.fullmatch(executable.rpartition("/")[2]) or _GO_NOTE in first_page:
        return ClientKind.TOLERANT
    return ClientKind.UNKNOWN


def fails_at_hang_up(memory_map: str, executable_start: bytes) -> bool:
    """Return whether POLLHUP fails a process's connect, given its /proc/PID/maps and the start of its executable."""
    return bool(_JAVA_FILES.search(memory_map) or _BUN_SYMBOL_VERSION.search(executable_start))


def aborts_connections(memory_map: str) -> bool:
    """Return whether a process's runtime aborts connections, given its /proc/PID/maps."""
    return bool(_DOTNET_FILES.search(memory_map))
