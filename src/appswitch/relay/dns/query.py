"""Defines a DNS query on its way through the steps of `queries.py`, and what such a step is."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Protocol

from appswitch.dns import message as dns
from appswitch.dns.addresses import name_text
from appswitch.dns.answers import Decision
from appswitch.dns.forward import OnAnswer, Stats
from appswitch.relay.dns.filtering import DnsFilter
from appswitch.relay.dns.views import NameViews
from appswitch.relay.program import RelayProgram
from appswitch.table.store import Table

#: A callback that receives the answer, or None if the query is dropped.
Deliver = Callable[[bytes | None], None]


@dataclass(slots=True)
class ProgramQuery:
    message: bytes
    #: The program that asks. Its id is known even while it is not attached, and `asker` is None.
    program_id: int
    asker: RelayProgram | None
    #: The address that it has queried, if that is known.
    server: bytes | None
    over_tcp: bool
    deliver: Deliver
    #: What the service table says to the query, as the asker sees it.
    from_table: Decision
    #: False if the asker's next such query must pass the steps again.
    may_be_reused: bool = True

    @property
    def name(self) -> str:
        """The name that is asked for. The message must be well-formed."""
        return name_text(dns.question(self.message).labels)


#: Delivers a query's answer, now or later. It returns the answer if that depends only on the asker and the table.
Action = Callable[[], bytes | None]
#: Returns what to do with a query, or None to pass it to the next step. A step changes at most the query, and its
#: action delivers, so a step that fails leaves the query unanswered.
Step = Callable[[ProgramQuery], Action | None]


class Upstream(Protocol):
    """The way to the servers that answer what the table does not (`forwarding.py`)."""

    def ask(self, query: ProgramQuery, deliver: OnAnswer) -> None:
        """Forward a query, and pass the server's answer to `deliver` once its addresses are granted."""

    def delivery(self, query: ProgramQuery) -> OnAnswer:
        """Return a function that records the query's final answer, delivers it, and stores it for reuse."""


@dataclass(frozen=True, slots=True)
class DnsParts:
    """What the steps for containers may use."""

    table: Table
    stats: Stats
    views: NameViews
    filter: DnsFilter
    upstream: Upstream
