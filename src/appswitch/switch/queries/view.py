"""What a question to the switch is answered from, beside the table."""

from __future__ import annotations

import datetime
import fcntl
import ipaddress
import os
import socket
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from appswitch.control.paths import RunDir
from appswitch.model.virtual_ip import DEFAULT_RANGE
from appswitch.switch.registry import Entry

Row = dict[str, Any]
_RANGE = ipaddress.IPv4Network(DEFAULT_RANGE)


@dataclass(frozen=True, slots=True)
class View:
    """The supervisor's side, as it was when the question came."""

    run_dir: RunDir
    started: float
    processes: list[tuple[str, int]]
    restarts: int
    workers: int
    entries: list[Entry]
    cluster: dict[str, Any] | None = None
    network: ipaddress.IPv4Network = _RANGE
    missing: tuple[tuple[str, str], ...] = ()
    #: The user who asks.
    asker: int = -1
    #: Those that only the supervisor knows of.
    problems: tuple[str, ...] = ()
    #: The last programs that `appswitch stop` was applied to. Their runner must not restart them.
    stopped: tuple[int, ...] = ()
    #: Programs that the compiled launcher has started.
    launched: int = 0
    #: The last programs that were killed because their tracer died.
    killed_with_tracer: tuple[str, ...] = ()

    @property
    def host(self) -> str | None:
        """This host's name in its cluster."""
        return self.cluster["name"] if self.cluster else None


def iso(moment: float) -> str:
    return datetime.datetime.fromtimestamp(moment, datetime.UTC).isoformat(timespec="milliseconds")


def ask_programs(view: View, entries: Iterable[Entry], ask: Callable[[socket.socket], None]) -> None:
    """Call with a sock_diag socket of each program's own namespace."""
    # They are shared with other queries: one at a time.
    with open(f"{view.run_dir.state}/diag.lock", "wb") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        for entry in entries:
            # It came from a client, who may still have it.
            with socket.socket(fileno=os.dup(entry.diags.queries)) as netlink, suppress(OSError):
                ask(netlink)
