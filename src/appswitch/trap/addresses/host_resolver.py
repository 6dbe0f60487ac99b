"""Resolves a proxy's name as the host would, by /etc/hosts and then DNS, without ever blocking the worker."""

import socket
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from appswitch.dns import addresses, resolv_conf
from appswitch.dns import message as dns
from appswitch.dns.forward import Forwarder
from appswitch.linux.events.event_loop import EventLoop
from appswitch.linux.events.timers import Timer
from appswitch.model import domains
from appswitch.model.address import LOOPBACK4, LOOPBACK6, is_v4
from appswitch.table.outside import hosts_file
from appswitch.trap.events import NOBODY, Events
from appswitch.util.limits.bounded_dict import BoundedDict

OnAddresses = Callable[[Sequence[bytes]], None]

#: Seconds for which a name's addresses are used without a new lookup.
_LIFETIME = 30.0
_MAX_NAMES = 256
_TYPES = dns.A, dns.AAAA


class _Known(NamedTuple):
    addresses: list[bytes]
    expires_at: float


class _Uncounted:
    """The counters of DNS are about programs' queries, so they leave the switch's own out."""

    def add(self, name: str, n: int = 1) -> None:
        pass


class HostResolver:
    """`upstreams` replaces the servers of the host's resolv.conf, unless it is empty."""

    def __init__(self, events: Events, upstreams: Sequence[str]) -> None:
        self._events = events
        #: The forwarder needs a loop of this kind. The worker's loop runs it whenever it has work.
        self._loop = EventLoop()
        run_loop = events.owned_by(NOBODY, self._run_loop)
        self._timer = Timer(events, run_loop)
        events.on_readable(self._loop.fileno(), run_loop)
        self._conf = resolv_conf.ResolvConfWatcher()
        self._forwarder = Forwarder(self._loop, _Uncounted(), list(upstreams) or None, host=self._conf.current)
        self._known = BoundedDict[str, _Known](_MAX_NAMES)
        self._waiting: dict[str, list[OnAddresses]] = {}

    def resolve(self, name: str, deliver: OnAddresses) -> None:
        """Call `deliver` once, now or later, with the addresses of a normalized name. It may have none."""
        deliver = self._events.inherit_owner(deliver)
        if (known := self._known.get(name)) is not None and self._events.now() < known.expires_at:
            deliver(tuple(known.addresses))
        elif name in self._waiting:
            self._waiting[name].append(deliver)
        else:
            is_localhost = name.rpartition(".")[2] == "localhost"
            found = [LOOPBACK4, LOOPBACK6] if is_localhost else hosts_file.addresses_of(name)
            self._waiting[name] = [deliver]
            self._continue(name, found, self._search_list(name))
            self._wake_for_timers()

    def prefer(self, name: str, address: bytes) -> None:
        """Put first the address at which a connection has succeeded."""
        if (known := self._known.get(name)) is not None:
            known.addresses.sort(key=lambda each: each != address)

    def _run_loop(self) -> None:
        self._loop.turn(0)
        self._wake_for_timers()

    def _wake_for_timers(self) -> None:
        if (timeout := self._loop.next_timeout()) is None:
            self._timer.cancel()
        else:
            self._timer.start(timeout)

    def _search_list(self, name: str) -> list[str]:
        """Return the full names to try, in the C library's default order."""
        search = resolv_conf.search_domains(self._conf.current(), socket.gethostname())
        longer = [full for domain in search if domains.is_name(full := f"{name}.{domain.lower().rstrip('.')}")]
        return [name, *longer] if "." in name else [*longer, name]

    def _continue(self, name: str, found: list[bytes], untried: list[str]) -> None:
        """Finish the lookup if addresses were `found`, and otherwise ask for the next full name."""
        if found or not untried:
            self._finish(name, found)
            return
        answers: list[bytes] = []
        for query_type in _TYPES:
            on_answer = partial(self._on_answer, name, untried[1:], answers)
            self._forwarder.submit(_query(untried[0], query_type), name, True, on_answer)

    def _on_answer(self, name: str, untried: list[str], answers: list[bytes], answer: bytes) -> None:
        answers.append(answer)
        if len(answers) == len(_TYPES):
            found: list[bytes] = []
            for each in answers:
                with suppress(dns.MalformedDns):
                    found += addresses.of_answer(each)
            self._continue(name, sorted(found, key=lambda address: not is_v4(address)), untried)

    def _finish(self, name: str, found: list[bytes]) -> None:
        """Deliver the result. Earlier addresses outlast a failed lookup, and the preferred one stays first."""
        earlier = self._known[name].addresses if name in self._known else []
        found = sorted(found, key=lambda address: address not in earlier[:1]) or earlier
        if found:
            self._known[name] = _Known(found, self._events.now() + _LIFETIME)
        for deliver in self._waiting.pop(name):
            self._events.guard(deliver, tuple(found))


def _query(name: str, query_type: int) -> bytes:
    question = dns.name(name.encode().split(b".")) + query_type.to_bytes(2) + dns.IN.to_bytes(2)
    return dns.HEADER.pack(0, dns.RD, 1, 0, 0, 0) + question
