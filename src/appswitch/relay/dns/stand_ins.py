"""Answers with a stand-in address (`model.stand_ins`) if the host cannot resolve a name that a proxy may know.

A name that is in `no_proxy`, or has no dot, gets no stand-in address, so its lookup fails if the host's resolvers do
not know it. The same holds for a name below one of the host's search domains, such as `git.corp.example` with `search
corp.example`, unless the allow list has exactly that name.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress

from appswitch.dns import answers
from appswitch.dns import message as dns
from appswitch.dns.forward import OnAnswer
from appswitch.linux.events.timers import Timers
from appswitch.model import stand_ins
from appswitch.model.address import unpack
from appswitch.model.routing import proxying
from appswitch.relay.dns.query import ProgramQuery
from appswitch.relay.program import RelayProgram
from appswitch.table.store import Table
from appswitch.util.limits.bounded_dict import BoundedDict

#: Seconds to wait for the resolvers. Some networks drop queries for outside names, and a client gives up after 5 s.
_TIMEOUT = 2.0
_MAX_UNANSWERED = 4096


class StandIns:
    """`search_domains` returns those of the host."""

    def __init__(self, timers: Timers, table: Table, search_domains: Callable[[], Sequence[str]]) -> None:
        self._timers = timers
        self._table = table
        self._search_domains = search_domains
        #: The names and types that the resolvers left unanswered the last time. Their next query does not wait.
        self._unanswered = BoundedDict[tuple[str, int], None](_MAX_UNANSWERED)

    def fall_back(self, query: ProgramQuery, deliver: OnAnswer) -> OnAnswer:
        """Return the receiver of the resolvers' answer. It calls `deliver` once, with that answer or with ours."""
        asker = query.asker
        if asker is None or asker.proxies.used is None:
            return deliver
        question = dns.question(query.message)
        if question.qclass != dns.IN or question.qtype not in (dns.A, dns.AAAA):
            return deliver
        if not proxying.may_stand_in(asker.proxies, asker.restriction, query.name, self._search_domains()):
            return deliver
        key = query.name, question.qtype
        is_delivered = False

        def on_timeout() -> None:
            nonlocal is_delivered
            is_delivered = True
            self._unanswered[key] = None
            if asker.fd >= 0:  # otherwise the program has ended, and its grants are gone
                deliver(self._answer(query, asker))

        def on_answer(answer: bytes) -> None:
            self._timers.cancel(timer)
            if _is_resolved(answer):
                self._unanswered.pop(key, None)
            if not is_delivered:
                deliver(answer if _is_resolved(answer) else self._answer(query, asker))

        timer = self._timers.call_later(0 if key in self._unanswered else _TIMEOUT, on_timeout)
        return on_answer

    def _answer(self, query: ProgramQuery, asker: RelayProgram) -> bytes:
        """Return the answer with the first of the name's addresses that no other name of this program has."""
        with suppress(OSError):  # the grants cannot be opened
            for address in stand_ins.addresses_for(query.name):
                names = tuple(self._table.grants.at(asker.grantee, address).slots)
                if set(proxying.names_behind(asker.proxies, address, names)) <= {query.name}:
                    return answers.with_addresses(query.message, [unpack(address)], over_tcp=query.over_tcp)
        return dns.error(query.message, dns.SERVFAIL)


def _is_resolved(answer: bytes) -> bool:
    """Return whether the name exists. A server that only refers to others, as without recursion, does not say."""
    _, flags, _, count, *_ = dns.HEADER.unpack_from(answer)
    return dns.rcode(answer) == dns.NOERROR and bool(count or flags & (dns.AA | dns.RA | dns.TC))
