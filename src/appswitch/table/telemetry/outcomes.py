"""Records the outcome of a connection: its flow (for `appswitch flows`), its counter, and any denial or audit entry.

A denial is also sent to its program's reporter, if that has `run --egress-report` (`launch.denial_reporter`).

A `Party` is a client as the policy sees it, a `row` is an instance of a service, and `to` is the address dialed.
"""

import logging
import os
import socket
import time
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache

from appswitch.linux.sockets.view import view
from appswitch.model.address import unpack
from appswitch.model.identity import Identity
from appswitch.model.policy.groups import Verdict
from appswitch.model.policy.party import Party, outsider
from appswitch.model.routing import granting
from appswitch.model.routing.egress import OUTSIDE
from appswitch.model.routing.granting import entry_for
from appswitch.model.routing.results import Audited, ByEngine, Decision, Deny, GoOutside, Refuse
from appswitch.model.service import UDP, Service
from appswitch.model.telemetry.flow import ONLY_IPV4, REFUSED, Flow, to_instance
from appswitch.table.store import Table
from appswitch.table.telemetry.flows import Recorder
from appswitch.table.telemetry.port_hints import with_other_family, with_other_ports

log = logging.getLogger("appswitch.flows")
_Address = tuple[bytes, int]
_AUDIT_PREFIX = "audit: "


class Outcomes(Recorder):
    """One process's recorder. `count` increments a counter. `program` is always the local client's number, or 0."""

    def __init__(self, table: Table, count: Callable[[str], object]) -> None:
        super().__init__(table.directory)
        self._table, self._count = table, count
        self.reports = _DenialReports()

    def denied(
        self,
        client: Party | Identity,
        service: str,
        to: _Address,
        rule: str,
        flow: Flow | None = None,
        started_at: int = 0,
        program: int = 0,
        name: str = "",
    ) -> None:
        """Count and store a denial. Omit `flow` if only the client's host should record one."""
        self._count("denied")
        if flow is not None:
            self.add(flow.to_part(service).denied(rule), started_at)
        program = (flow.program or 0) if flow else program
        _store_denial(self._table, client, program, service, to, rule, name)
        self.reports.send(program, client, entry_for(name, *to), rule)

    def denied_lookup(self, client: Identity, program: int, name: str, rule: str, *, audit: bool = False) -> None:
        """Store the denial of a DNS query, or what would be one without `audit`. Its destination is the name."""
        if not audit:
            self._count("denied")
            self.add(Flow(client.label, program, None, name, 0, UDP).denied(rule))
            self.reports.send(program, client, name, rule)
        _store_denial(self._table, client, program, OUTSIDE, None, _AUDIT_PREFIX * audit + rule, name)

    def audit(
        self, verdict: Verdict, client: Party, program: int, service: str | None, to: _Address, name: str = ""
    ) -> None:
        """Store a connection among the denials if an `audit` rule allowed it. Equal ones are stored once a second."""
        if verdict.audit:
            _store_audit(
                int(time.monotonic()), self._table, client, program, service, to, f"allowed by {verdict.rule}", name
            )

    def audit_decision(self, decision: Decision, program: int, to: _Address) -> None:
        """Call `audit` for each verdict by which a routing decision allows the connection."""
        if isinstance(decision, Audited):
            for row, verdict in zip(decision.instances, decision.verdicts, strict=True):
                self.audit(verdict, decision.client, program, row.label, (decision.destination, to[1]))
            if decision.unenforced is not None:
                self.audit_denial(decision.unenforced, decision.client, program, to)
        elif isinstance(decision, GoOutside):
            service = decision.service if isinstance(decision, ByEngine) else ""
            name = decision.names[-1] if decision.names else ""
            self.audit(decision.verdict, decision.client, program, service or OUTSIDE, to, name)
            if decision.unenforced is not None:
                self.audit_denial(decision.unenforced, decision.client, program, decision.listed_as or to)

    def audit_denial(self, denial: Deny, client: Party, program: int, to: _Address) -> None:
        """Store what an audited allow list would have denied."""
        _store_audit(int(time.monotonic()), self._table, client, program, denial.service, to, denial.rule, denial.name)

    def rejected(
        self, client: Identity, decision: Deny | Refuse, to: _Address, flow: Flow, started_at: int = 0
    ) -> None:
        """Count and record a connection that a routing decision has denied or refused."""
        if isinstance(decision, Deny):
            self.denied(client, decision.service, to, decision.rule, flow, started_at, name=decision.name)
            return
        flow = with_other_family(self._table, client, to[0], flow.decided(decision))
        flow = with_other_ports(self._table, client, to[0], flow)
        if flow.verdict == REFUSED and flow.rule != ONLY_IPV4:
            self._count("refused")
        self.add(flow, started_at)

    def admit_outsider(self, address: bytes, rows: list[Service], rule_prefix: str = "") -> list[Service]:
        return self.admit(outsider(address), rows, rule_prefix)

    def admit(
        self, client: Party, rows: list[Service], rule_prefix: str = "", *, per_datagram: bool = False
    ) -> list[Service]:
        """Return the instances that policy lets a client reach. If there are none, record the denial.

        With `per_datagram` the check repeats for each packet, so the denial is stored without a flow or a count.
        """
        access = self._table.policy.access()
        if (access.policy is None and client.outside) or not rows:
            return rows
        verdicts = [(row, access.verdict(client, access.party(row), row.port, row.proto, routed=True)) for row in rows]
        for row, verdict in verdicts:
            self.audit(verdict, client, 0, row.label, (row.vip, row.port))
        allowed = [row for row, verdict in verdicts if verdict.allowed]
        if not allowed:
            row, verdict = verdicts[0]
            self.deny_at(client, row, rule_prefix + verdict.rule, per_datagram=per_datagram)
        return allowed

    def deny_at(self, client: Party, row: Service, rule: str, *, per_datagram: bool = False) -> None:
        """Record that a client that is not a local program was denied access to the instance `row`."""
        denial = row.label or unpack(row.vip), (row.vip, row.port), rule
        if per_datagram:
            _store_denial(self._table, client, 0, *denial)
        else:
            self.denied(client, *denial, to_instance(client.label, row))


class _DenialReports:
    """One process's sockets to the reporters. A report is dropped if its reporter is slow or has exited."""

    def __init__(self) -> None:
        self._fds: dict[int, int] = {}

    def open(self, program: int, fd: int | None) -> None:
        """Take ownership of a program's socket, if it has one."""
        self.close(program)
        if fd is not None:
            self._fds[program] = fd

    def close(self, program: int) -> None:
        if (fd := self._fds.pop(program, None)) is not None:
            os.close(fd)

    def send(self, program: int, client: Party | Identity, destination: str, rule: str) -> None:
        """Report a denial."""
        if (fd := self._fds.get(program)) is None:
            return
        if (entry := granting.advised_entry(rule)) is None:
            text = f"denied {destination}: {rule}"
        else:
            reference = client.label if client.name else str(program)
            text = f"denied {entry}: to allow it, run `{granting.allow_command(reference, entry)}`"
        with suppress(OSError):
            view(fd).send(text.encode(errors="backslashreplace"), socket.MSG_DONTWAIT | socket.MSG_NOSIGNAL)


@lru_cache(maxsize=1024)
def _store_audit(
    second: int, table: Table, client: Party, program: int, service: str | None, to: _Address, rule: str, name: str
) -> None:
    """Store an audit entry. The cache, whose key includes `second`, suppresses repeats within a second."""
    _store_denial(table, client, program, service or unpack(to[0]), to, _AUDIT_PREFIX + rule, name)


def _store_denial(
    table: Table, client: Party | Identity, program: int, service: str, to: _Address | None, rule: str, name: str = ""
) -> None:
    """Store a denial. `to` is None for a DNS query."""
    try:
        table.add_denial(
            client=client.label,
            program=program,
            tags=client.tags,
            service=service,
            destination=unpack(to[0]) if to else name,
            port=to[1] if to else 0,
            rule=rule,
            name=name,
        )
    except Exception as error:  # the caller must still enforce the verdict
        log.error("cannot record a denial: %s", error)


def named(client: Party, source: bytes) -> Party:
    """Return a remote client with a name to record it under. One that has none gets its address, `source`."""
    return client._replace(name=client.name or unpack(source))
