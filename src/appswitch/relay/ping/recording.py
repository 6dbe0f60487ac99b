"""Records pings as flows, and denied ones as denials. Both have the port 0."""

import time

from appswitch.model.address import unpack
from appswitch.model.policy.party import Party
from appswitch.model.routing.ping import MayPing
from appswitch.model.routing.results import ByEngine, Deny, Direct
from appswitch.model.service import ICMP
from appswitch.model.telemetry.flow import AUDIT, Flow
from appswitch.relay.packets.packets import Packet, table_form
from appswitch.relay.program import RelayProgram
from appswitch.table import redirects
from appswitch.table.store import Table
from appswitch.table.telemetry.outcomes import Outcomes
from appswitch.util.limits.log_limiter import LogLimiter

#: Equal outcomes are recorded once in this many seconds, so that a flood neither writes the table for each request nor
#: displaces the flows of others. In that time, at most `_BURST` different ones are recorded for each program.
_INTERVAL = 1.0
_BURST = 64


class PingRecorder:
    def __init__(self, table: Table, outcomes: Outcomes) -> None:
        self._table = table
        self._outcomes = outcomes
        self._limiter = LogLimiter(_INTERVAL, _BURST)

    def answered(self, program: RelayProgram, request: Packet, allowed: MayPing) -> None:
        """Record a reply on behalf of a program."""
        server = allowed.server
        if (flow := self._new_flow(program, request, allowed.verdict)) is None:
            return
        client = self._table.policy.access().party(program.caller.identity)
        to = table_form(request.destination), 0
        flow = flow._replace(host=server.host).with_verdict(allowed.verdict, "remote" if server.host else "relay")
        self._outcomes.audit(allowed.verdict, client, program.id, server.party.label, to)
        if allowed.unenforced is not None:
            self._outcomes.audit_denial(allowed.unenforced, client, program.id, to)
            flow = flow._replace(verdict=AUDIT, rule=allowed.unenforced.rule)
        self._outcomes.add(flow)

    def forwarded(self, program: RelayProgram, request: Packet, decision: Direct | ByEngine) -> None:
        if (flow := self._new_flow(program, request, decision.verdict)) is not None:
            self._outcomes.audit_decision(decision, program.id, (table_form(request.destination), 0))
            self._outcomes.add(flow.decided(decision))

    def denied(self, program: RelayProgram, request: Packet, denial: Deny) -> None:
        if (flow := self._new_flow(program, request, denial.rule)) is not None:
            self._outcomes.rejected(program.caller.identity, denial, (table_form(request.destination), 0), flow)

    def failed(self, program: RelayProgram, request: Packet, verdict: str, reason: str) -> None:
        if (flow := self._new_flow(program, request, reason)) is not None:
            self._outcomes.add(flow._replace(verdict=verdict, rule=reason))

    def denied_other_host(self, client: Party, vip: bytes, denial: Deny) -> None:
        if self._limiter.should_log(None, (client, vip), time.monotonic()):
            self._outcomes.denied(client, denial.service, (vip, 0), denial.rule)

    def forget(self, program: RelayProgram) -> None:
        self._limiter.forget(program.id)

    def _new_flow(self, program: RelayProgram, request: Packet, outcome: object) -> Flow | None:
        """Return a request's flow without its outcome, or None if it is not to be recorded."""
        if not self._limiter.should_log(program.id, (request.destination, outcome), time.monotonic()):
            return None
        identity = program.caller.identity
        address = table_form(request.destination)
        name = redirects.service_name(self._table, identity, address)
        return Flow(identity.label, program.id, name, unpack(address), 0, ICMP)
