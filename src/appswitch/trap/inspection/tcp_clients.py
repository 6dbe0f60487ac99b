"""Finds the clients that a Unix pair would break: those that SIGPIPE kills, and those of some runtimes.

`sigpipe` and `model.routing.client_kinds` have the reasons. A `call_site` is the address from which a thread calls
connect(). It changes after an exec, so a script and the program that replaces it are examined separately.
"""

from __future__ import annotations

import signal
from functools import lru_cache

from appswitch.limits.bounded_dict import BoundedDict
from appswitch.linux.process import image
from appswitch.model.routing.client_kinds import ClientKind, aborts_connections, classify, fails_at_hang_up
from appswitch.trap.inspection.sigpipe import dispositions_of

_MAX_CACHED = 4096
#: The number of bytes at the start of an executable that are searched. Bun's symbols end after about 70 KiB.
_SYMBOLS_SIZE = 256 << 10
#: The results by executable and call site, which all threads of a process share.
_examined = BoundedDict[tuple[str, int], bool](_MAX_CACHED, evict_all=True)


@lru_cache(maxsize=_MAX_CACHED)
def client_needs_tcp(tid: int, call_site: int) -> bool:
    """Return whether the caller must keep its TCP socket, as of its first call from this address."""
    signals = dispositions_of(tid, call_site)
    if signals.are_default(signal.SIGPIPE):
        return True
    if signals.are_default(signal.SIGSEGV):
        return False  # Java, Bun and .NET handle it, so short commands such as curl need no closer look
    executable = image.executable_of(tid)
    key = executable, call_site
    if key not in _examined:
        may_be_bun = classify(executable, "", b"") is ClientKind.UNKNOWN
        process = image.read(tid, _SYMBOLS_SIZE if may_be_bun else 0)
        _examined[key] = fails_at_hang_up(process.memory_map, process.start) or aborts_connections(process.memory_map)
    return _examined[key]
