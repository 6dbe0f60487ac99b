"""Chooses the names for the /etc/hosts of a program with `--hosts-cache`, and sends them to `launch.hosts_writer`.

A resolver reads that whole file for each lookup, so it gets only a few names. The relay sees no more queries for those,
so it starts counting anew after a while.

Aliases, names that share an address, and names with a dot that are asked for without `.appswitch` stay in DNS, because
the file would change their canonical or reverse names.
"""

import ipaddress
import os
import socket
from collections import Counter
from collections.abc import Callable
from contextlib import suppress

from appswitch.dns import addresses
from appswitch.dns import message as dns
from appswitch.dns.answers import Decision, Reply
from appswitch.linux.events import nonblocking
from appswitch.linux.events.timers import Timer, Timers
from appswitch.linux.sockets.view import view
from appswitch.model.address import unpack
from appswitch.model.identity import DOMAIN
from appswitch.relay.dns.views import NameViews
from appswitch.relay.program import RelayProgram
from appswitch.table.store import Table

#: A name is frequent after this many queries within one period, which is in seconds.
FREQUENT_AFTER = 32
PERIOD = 60.0
#: The limits on the names in the file, and on those that are counted. Further ones are looked up in DNS.
MAX_FREQUENT = 8
MAX_COUNTED = 256
#: Seconds between two messages to the writer.
_REFRESH_INTERVAL = 0.25
_SUFFIX = f".{DOMAIN}"


def hosts_line(name: str, decide: Callable[[bytes], Decision]) -> str:
    """Return the line for a name below our domain, or "" if no line would answer as DNS does in both directions."""

    def ask(asked: str, kind: int) -> bytes:
        query = dns.HEADER.pack(0, dns.RD, 1, 0, 0, 0) + _encoded(asked) + kind.to_bytes(2) + dns.IN.to_bytes(2)
        decision = decide(query)
        return decision.message if isinstance(decision, Reply) else dns.error(query, dns.NXDOMAIN)

    found = [unpack(address) for kind in (dns.A, dns.AAAA) for address in addresses.of_answer(ask(name, kind))]
    if len(found) != 1:
        return ""
    reverse = ask(ipaddress.ip_address(found[0]).reverse_pointer, dns.PTR)
    _, _, _, answer_count, *_ = dns.HEADER.unpack_from(reverse)
    target = _encoded(name)
    if answer_count != 1 or not reverse.endswith(len(target).to_bytes(2) + target):
        return ""
    short_name = name.removesuffix(_SUFFIX)
    # A resolver tries a name with a dot as it is, so its canonical name would change.
    return f"{found[0]}\t{name}\n" if "." in short_name else f"{found[0]}\t{name} {short_name}\n"


def _encoded(name: str) -> bytes:
    return dns.name(name.encode().split(b"."))


class HostsCache:
    """The frequent names of one program. It owns `writer`, the socket to that program's writer."""

    def __init__(self, timers: Timers, table: Table, views: NameViews, program: RelayProgram, writer: int) -> None:
        self._table = table
        self._views = views
        self._program = program
        self._writer = writer
        self._counts = Counter[str]()
        self._frequent: list[str] = []
        self._refresh_timer = Timer(timers, self._refresh)
        self._period_timer = Timer(timers, self._start_anew)

    def count(self, query: bytes) -> bool:
        """Count a query that the table has answered. Return whether its name may still become frequent."""
        name = addresses.name_text(dns.question(query).labels)
        has_room = len(self._frequent) < MAX_FREQUENT and (name in self._counts or len(self._counts) < MAX_COUNTED)
        if not has_room or not name.endswith(_SUFFIX) or self._counts[name] == FREQUENT_AFTER:
            return False
        if not self._period_timer.pending:
            self._period_timer.start(PERIOD)
        self._counts[name] += 1
        if self._counts[name] == FREQUENT_AFTER and self._line(name):
            self._frequent.append(name)
            self._refresh()
        return True

    def close(self) -> None:
        self._refresh_timer.cancel()
        self._period_timer.cancel()
        with nonblocking.interrupted():
            os.close(self._writer)

    def _line(self, name: str) -> str:
        return hosts_line(name, lambda query: self._views.decide(query, self._program, over_tcp=False))

    def _start_anew(self) -> None:
        self._counts.clear()
        self._frequent.clear()

    def _refresh(self) -> None:
        """Send the lines that hold now. There are none while a fault is injected, since it may be for lookups."""
        lines = "" if self._table.has_faults() else "".join(map(self._line, self._frequent))
        with suppress(OSError):  # the writer is slow, or has exited
            view(self._writer).send(f"{lines}\n".encode(), socket.MSG_DONTWAIT | socket.MSG_NOSIGNAL)
        if self._frequent:
            self._refresh_timer.start(_REFRESH_INTERVAL)
