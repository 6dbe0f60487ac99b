"""Passes a program's socket records and unanswered calls, in a memfd, to a worker in another run directory.

That happens when the switch goes down while programs keep running, and again when the next switch adopts them.
"""

import json
import os
from typing import Any

from appswitch.table.connections.ends import SocketRecord


def key_of(program: int) -> str:
    """Return the key under which the supervisor stores the file until a worker has read it."""
    return f"inherited-{program}"


def encode(end: SocketRecord) -> list[Any]:
    names = [(address.hex(), port) for address, port in (end.local, end.peer)]
    options = [(*key, value.hex()) for key, value in end.options.items()]
    rest = [options, end.binding, end.leads_outside, end.substitute_port]
    return [end.cookie, end.program, end.kind, end.family, end.server, names, end.closed, *rest]


def write(ends: list[list[Any]], threads: list[int], touched: list[list[int]]) -> int:
    """Return a memfd with encoded ends, the threads that wait for an answer, and the records of `touched_log`."""
    fd = os.memfd_create("appswitch-inherited")
    with open(fd, "w", encoding="ascii", closefd=False) as file:
        json.dump([ends, threads, touched], file)
    return fd


def read(fd: int) -> tuple[list[SocketRecord], list[int], list[list[int]]]:
    """Return the ends, threads and touched options in a file from `write`, and close it."""
    with open(fd, encoding="ascii") as file:
        file.seek(0)
        encoded, threads, touched = json.load(file)
    ends = []
    for cookie, program, kind, family, server, names, closed, options, *rest in encoded:
        local, peer = ((bytes.fromhex(address), port) for address, port in names)
        ends.append(
            SocketRecord(cookie, program, kind, family, server, local, peer, in_progress=not server, closed=closed)
        )
        ends[-1].binding, ends[-1].leads_outside, ends[-1].substitute_port = rest
        for level, name, value in options:
            ends[-1].options[level, name] = bytes.fromhex(value)
    return ends, threads, touched
