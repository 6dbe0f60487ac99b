"""Decides whether a container may send a DNS query to an address over its engine's network.

The engine is Docker or Podman. An engine namespace is the network namespace that it made for a container, and an
attachment is that container's address on one network.
"""

import time

from appswitch.model.address import LOOPBACK4, is_loopback
from appswitch.model.containers import detours
from appswitch.model.routing.results import ByEngine, Deny, Direct
from appswitch.model.routing.route import NO_GATEWAY
from appswitch.relay.other_hosts.remote_conversations import DENIAL_TTL
from appswitch.relay.program import RelayProgram
from appswitch.table.routes import Routes
from appswitch.table.store import Table
from appswitch.table.telemetry.outcomes import Outcomes
from appswitch.util.limits.log_limiter import LogLimiter


class Neighbours:
    def __init__(self, table: Table, routes: Routes, outcomes: Outcomes) -> None:
        self._table = table
        self._routes = routes
        self._outcomes = outcomes
        self._limiter = LogLimiter(interval=DENIAL_TTL)

    def route(self, program: RelayProgram, address: bytes, port: int, protocol: int) -> bytes | Deny | None:
        """Return the address to send to, a denial, or None if the engine's network does not reach the address."""
        identity = program.identity
        if identity is None or is_loopback(address):
            return None
        is_virtual_ip = self._table.is_claimed_for(address, identity.uid)
        target = self.engine_address(program, address) if is_virtual_ip else address
        if target is None:
            return None
        caller = program.caller
        decision = self._routes.decide(caller, self._routes.lookup(caller, target, port, protocol, known=False))
        # This traffic never uses a gateway, so a missing one is no denial.
        if not isinstance(decision, Deny) or decision == NO_GATEWAY:
            return target if isinstance(decision, Direct | ByEngine) else None
        if self._limiter.should_log(None, (program.id, address, port), time.monotonic()):
            self._outcomes.denied(identity, decision.service, (address, port), decision.rule)
        return decision

    def engine_address(self, program: RelayProgram, vip: bytes) -> bytes | None:
        """Return the IPv4 address of a container of this host with that virtual IP, on a network that both are on."""
        own = self._table.engine_namespaces.of(program.container)
        if own is None:
            return None
        addresses = (
            detours.engine_address(own, namespace, LOOPBACK4)
            for namespace in self._table.engine_namespaces.under(vip)
            if not namespace.host
        )
        return next(filter(None, addresses), None)
