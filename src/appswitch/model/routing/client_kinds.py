"""Classifies a process by what its non-blocking connects make of a failover.

The fast way to fail over connects the program's own socket again, so poll() reports the first instance's error for a
moment, although SO_ERROR then gives 0. A placeholder hides that error. But it is slower, and can be replaced only if
the client reads SO_ERROR before it uses the socket. tests/system/hosts/test_hosts_failover_clients.py tries the
clients that are named here.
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


def classify(executable: str, memory_map: str, first_page: bytes) -> ClientKind:
    """Return the kind of a process, given its executable's path and first page, and its /proc/PID/maps."""
    if _STRICT_FILES.search(memory_map):
        return ClientKind.STRICT
    if _TOLERANT_EXECUTABLES.fullmatch(executable.rpartition("/")[2]) or _GO_NOTE in first_page:
        return ClientKind.TOLERANT
    return ClientKind.UNKNOWN
