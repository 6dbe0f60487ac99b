"""Decides whether a container may send a DNS query or a ping to an address over its engine's network."""

from __future__ import annotations

import time

from appswitch.model.address import is_loopback, is_v4, pack
from appswitch.model.containers import sandbox
from appswitch.model.routing.results import ByEngine, Deny, Direct
from appswitch.model.routing.route import NO_GATEWAY
from appswitch.relay.log_limiter import LogLimiter
from appswitch.relay.program import RelayProgram
from appswitch.relay.remote_conversations import DENIAL_TTL
from appswitch.table.outcomes import Outcomes
from appswitch.table.routes import Routes
from appswitch.table.store import Table


class Neighbours:
    """Applies routing and policy to the queries and pings that the relay sends on a container's behalf."""

    def __init__(self, table: Table, routes: Routes, outcomes: Outcomes) -> None:
        self._table, self._routes, self._outcomes = table, routes, outcomes
        self._limiter = LogLimiter(interval=DENIAL_TTL)

    def route(self, program: RelayProgram, address: bytes, port: int, protocol: int) -> bytes | Deny | None:
        """Return the address to send to, a denial, or None if the engine's network does not reach the address."""
        identity = program.identity
        if identity is None:
            return None
        result = self._decide(program, address, port, protocol)
        if not isinstance(result, Deny) or result.outside:
            return result
        if self._limiter.should_log(None, (program.id, address, port), time.monotonic()):  # at most once a second
            self._outcomes.denied(identity, result.service, (address, port), result.rule)
        return result

    def _decide(self, program: RelayProgram, address: bytes, port: int, protocol: int) -> bytes | Deny | None:
        """Route without recording. A neighbouring container's virtual IP becomes its address on a shared network."""
        table, caller = self._table, program.caller
        identity, sandboxes = caller.identity, table.sandboxes
        own_sandbox = sandboxes.of(program.container)
        if is_loopback(address):
            return None
        if table.names_of(address) is not None:
            candidates = (
                candidate
                for neighbour in sandboxes.under(address)
                for candidate in (pack(attachment.address) for attachment in neighbour.attachments)
                if own_sandbox is not None
                and not neighbour.host
                and is_v4(candidate)
                and sandbox.direct_source(identity, own_sandbox, neighbour, candidate)
            )
            if (engine_address := next(candidates, None)) is None:
                return None
            address = engine_address
        decision = self._routes.decide(caller, self._routes.lookup(caller, address, port, protocol, known=False))
        # This traffic never uses a gateway, so a missing one is no denial.
        if isinstance(decision, Deny) and decision != NO_GATEWAY:
            return decision
        return address if isinstance(decision, Direct | ByEngine) else None
