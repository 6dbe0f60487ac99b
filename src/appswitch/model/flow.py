"""A flow: what became of one connect() or of one conversation over UDP."""

from __future__ import annotations

import errno
import os
from collections.abc import Sequence
from fnmatch import fnmatchcase
from typing import NamedTuple

from appswitch.model import app_tags
from appswitch.model.address import unpack
from appswitch.model.policy.groups import Verdict
from appswitch.model.routing.decision import ByEngine, ByGateway, Deny, Leave, Reach, Refuse
from appswitch.model.service import KERNEL_LISTENER, UDP, Service
from appswitch.model.states import OPEN

ALLOWED, AUDIT, DENIED, REFUSED, FAILED = VERDICTS = "allowed", "audit", "denied", "refused", "failed"
PASSED = ALLOWED, AUDIT
#: Flows or events in one answer: by default, and at most.
LIMIT, LIMIT_MOST = 100, 10_000
NO_LISTENER, NO_OWNER = "no instance is ready at this port", "no program has this address"
#: Transports: between two programs that use the kernel generator; and through the switch, to or from one.
KERNEL, FALLBACK = "kernel", "fallback"
ALL_DRAINING = "all instances are draining"


class Flow(NamedTuple):
    """`program`: the client's on this host. `host`: the instance's; "" is this one. `rule`: or the reason."""

    client: str
    program: int | None
    service: str | None
    destination: str
    port: int
    protocol: int
    verdict: str = ALLOWED
    rule: str | None = None
    transport: str | None = None
    instance: int | None = None
    host: str | None = None

    @property
    def is_lookup(self) -> bool:
        """Whether it stands for a name that did not resolve. Then `destination` is that name."""
        return self.port == 0 and self.verdict == FAILED and self.protocol == UDP and self.transport is None

    def decided(self, decision: Leave | Deny | Refuse) -> Flow:
        """Return the flow with the verdict and reason of a decision that leads to no instance."""
        if isinstance(decision, Deny):
            return self.to_part(decision.service).denied(decision.rule)
        if isinstance(decision, Refuse):
            flow = self._replace(service=decision.cluster_ip or self.service).to_part(decision.service)
            verdict = FAILED if decision.error == errno.ENETUNREACH else REFUSED
            return flow._replace(verdict=verdict, rule=decision.reason)
        flow = self._replace(service=decision.service) if isinstance(decision, ByEngine) and decision.service else self
        return flow.judged(decision.verdict, "gateway" if isinstance(decision, ByGateway) else "egress")

    def judged(self, verdict: Verdict, transport: str) -> Flow:
        """Policy has let it pass."""
        return self._replace(verdict=AUDIT if verdict.audit else ALLOWED, rule=verdict.rule, transport=transport)

    def to_part(self, service: str | None) -> Flow:
        """Name the server more exactly, if `service` is a part's label."""
        return self._replace(service=service) if service and app_tags.split(service)[1] else self

    def denied(self, rule: str) -> Flow:
        return self._replace(verdict=DENIED, rule=rule, transport=None)

    def refused(self, reason: str = NO_LISTENER) -> Flow:
        return self._replace(verdict=REFUSED, rule=reason, transport=None)

    def abandoned(self) -> Flow:
        return self._replace(verdict=FAILED, rule="no answer before the client gave up")

    def ended(self, code: int) -> Flow:
        """With this errno, or 0."""
        if code in (0, errno.EINPROGRESS):
            return self
        return self._replace(verdict=REFUSED if code == errno.ECONNREFUSED else FAILED, rule=os.strerror(code))


def unresolved(client: str, program: int, name: str, reason: str) -> Flow:
    """A failed DNS lookup. It has no `service`, so the name never becomes a label of a metric."""
    return Flow(client, program, None, name, 0, UDP, FAILED, reason)


def to_instance(client: str, row: Service, transport: str | None = None) -> Flow:
    """Of a client that is no program of this host."""
    found = Flow(client, None, row.label, unpack(row.vip), row.port, row.proto)
    return found._replace(transport=transport, instance=row.instance, host=row.host)


def reached(program: int, reach: Reach, row: Service, transport: str) -> Flow:
    """`row`: the one of its instances that was picked."""
    if row.transport == KERNEL_LISTENER and transport != KERNEL:
        transport = FALLBACK
    pairs = zip(reach.instances, reach.verdicts, strict=True)
    verdict = next((one for each, one in pairs if each.instance == row.instance and each.host == row.host), None)
    return (
        to_instance(reach.client.label, row)._replace(program=program).judged(verdict or reach.verdicts[0], transport)
    )


def matches(pattern: str | None, *texts: object) -> bool:
    """Does one of them fit a pattern with `*` and `?`, in any case? All fit None."""
    if pattern is None:
        return True
    plain = pattern.lower().replace("[", "[[]")  # brackets belong to addresses
    return any(text is not None and fnmatchcase(str(text).lower(), plain) for text in texts)


def refusal_reason(rows: Sequence[Service]) -> str:
    """Return why a port refused a client, given all its instances."""
    return ALL_DRAINING if rows and not any(row.state in OPEN for row in rows) else NO_LISTENER
