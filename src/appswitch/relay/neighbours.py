"""Whether a container may send something to an address by its engine's network: a DNS query, or a ping."""

from __future__ import annotations

import time

from appswitch.model.address import is_loopback, is_v4, pack
from appswitch.model.containers import sandbox
from appswitch.model.routing.decision import ByEngine, Deny, Direct
from appswitch.model.routing.route import NO_GATEWAY
from appswitch.relay.program import Program
from appswitch.relay.refusals import Refusals
from appswitch.relay.remote_conversations import DENIED
from appswitch.table.outcomes import Outcomes
from appswitch.table.routes import Routes
from appswitch.table.store import Table


class Neighbours:
    def __init__(self, table: Table, routes: Routes, outcomes: Outcomes) -> None:
        self._table, self._routes, self._outcomes = table, routes, outcomes
        self._recorded = Refusals(interval=DENIED)

    def route(self, program: Program, address: bytes, port: int, protocol: int) -> bytes | Deny | None:
        """The address to send to, or the denial. None if the engine's network does not lead there.

        A denial of another container is recorded, at most once a second.
        """
        who = program.identity
        if who is None:
            return None
        found = self._decide(program, address, port, protocol)
        if not isinstance(found, Deny) or found.outside:
            return found
        if self._recorded.worth_a_line(None, (program.id, address, port), time.monotonic()):
            self._outcomes.denied(who, found.service, (address, port), found.rule)
        return found

    def _decide(self, program: Program, address: bytes, port: int, protocol: int) -> bytes | Deny | None:
        """The virtual IP of a container on one of the sender's networks stands for its address there."""
        table, caller = self._table, program.caller
        who, sandboxes = caller.identity, table.sandboxes
        own = sandboxes.of(program.container)
        if is_loopback(address):
            return None
        if table.names_of(address) is not None:
            places = (
                place
                for each in sandboxes.under(address)
                for place in (pack(attachment.address) for attachment in each.attachments)
                if own is not None and not each.host and is_v4(place) and sandbox.direct_source(who, own, each, place)
            )
            if (found := next(places, None)) is None:
                return None
            address = found
        decision = self._routes.decide(caller, self._routes.lookup(caller, address, port, protocol, known=False))
        if isinstance(decision, Deny) and decision != NO_GATEWAY:  # gateways would not carry it anyway
            return decision
        return address if isinstance(decision, Direct | ByEngine) else None
