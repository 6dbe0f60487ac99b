"""The flow record, which `appswitch flows` lists: the outcome of one connect() or of one UDP conversation.

An *instance* (`row`) is one listener of a service. A *part* is one entry of an application file, such as `shop/api`.
"""

import errno
import os
from collections.abc import Sequence
from fnmatch import fnmatchcase
from typing import NamedTuple

from appswitch.model.address import unpack
from appswitch.model.apps import app_tags
from appswitch.model.policy.groups import Verdict
from appswitch.model.routing.results import ByEngine, ByGateway, ByProxy, Deny, GoOutside, Reach, Refuse
from appswitch.model.service import KERNEL_LISTENER, UDP, Service
from appswitch.model.states import OPEN

ALLOWED, AUDIT, DENIED, REFUSED, FAILED = VERDICTS = "allowed", "audit", "denied", "refused", "failed"
PASSED = ALLOWED, AUDIT
#: The default and the maximum number of flows or events in one reply.
DEFAULT_LIMIT, MAX_LIMIT = 100, 10_000
NO_LISTENER, NO_OWNER = "no instance is ready at this port", "no program has this address"
ENDED = "its program has ended"
#: Transports with `--generator kernel` (BPF): directly between two such programs, or through the switch to or from one.
KERNEL, FALLBACK = "kernel", "fallback"
#: The transports of flows to the outside.
OUTBOUND = "egress", "gateway", "proxy"
ALL_DRAINING = "all instances are draining"
ONLY_ON_LOOPBACK = f"{NO_LISTENER}; it listens only on its own localhost, so have it listen on 0.0.0.0"
#: Clients of `localhost` commonly try ::1 first, and then 127.0.0.1. So a refusal with this reason is not counted.
ONLY_IPV4 = "the service listens only on IPv4, so the client must go on from ::1 to 127.0.0.1"
LED_TO_ITSELF = (
    f"{NO_LISTENER}; the host's name leads each program to itself, so if the program that has this port announced "
    "that name, start it with --hostname"
)


class Flow(NamedTuple):
    """One flow. The field names are JSON keys.

    `program` is the client's number if it runs on this host. `host` is the instance's host, or "" for this one. `rule`
    is the deciding policy rule, or the reason for a failure. `copied` says why the gateway process of the client's host
    copies the connection's data, if it does.
    """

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
    copied: str | None = None

    @property
    def is_lookup(self) -> bool:
        """Whether this records a DNS name that did not resolve. `destination` is then that name."""
        return self.port == 0 and self.verdict == FAILED and self.protocol == UDP and self.transport is None

    def decided(self, decision: GoOutside | Deny | Refuse) -> Flow:
        """Return the flow with the verdict and reason of a routing decision to go outside, to deny or to refuse."""
        if isinstance(decision, Deny):
            return self.to_part(decision.service).denied(decision.rule)
        if isinstance(decision, Refuse):
            flow = self._replace(service=decision.cluster_ip or self.service).to_part(decision.service)
            verdict = FAILED if decision.error == errno.ENETUNREACH else REFUSED
            return flow._replace(verdict=verdict, rule=decision.reason)
        flow = self._replace(service=decision.service) if isinstance(decision, ByEngine) and decision.service else self
        if decision.listed_as is not None:
            flow = flow._replace(destination=unpack(decision.listed_as[0]), port=decision.listed_as[1])
        allowing = Verdict(True, decision.unenforced.rule, audit=True) if decision.unenforced else decision.verdict
        return flow.with_verdict(allowing, _transport(decision))

    def with_verdict(self, verdict: Verdict, transport: str) -> Flow:
        return self._replace(verdict=AUDIT if verdict.audit else ALLOWED, rule=verdict.rule, transport=transport)

    def to_part(self, service: str | None) -> Flow:
        """Return the flow with `service` as its server, if that is the label of an application's part."""
        return self._replace(service=service) if service and app_tags.split(service)[1] else self

    def denied(self, rule: str) -> Flow:
        return self._replace(verdict=DENIED, rule=rule, transport=None)

    def refused(self, reason: str = NO_LISTENER) -> Flow:
        return self._replace(verdict=REFUSED, rule=reason, transport=None)

    def abandoned(self) -> Flow:
        return self._replace(verdict=FAILED, rule="no answer before the client gave up")

    def ended(self, code: int) -> Flow:
        """Return the flow of a connect that ended with the errno `code`, or 0 for success."""
        if code in (0, errno.EINPROGRESS):
            return self
        return self._replace(verdict=REFUSED if code == errno.ECONNREFUSED else FAILED, rule=os.strerror(code))


def _transport(decision: GoOutside) -> str:
    if isinstance(decision, ByProxy) and not decision.is_exempt:
        return "proxy"
    return "gateway" if isinstance(decision, ByGateway) else "egress"


def unresolved(client: str, program: int, name: str, reason: str) -> Flow:
    """Return the flow of a failed DNS lookup. It has no `service`, so the name never becomes a metric's label."""
    return Flow(client, program, None, name, 0, UDP, FAILED, reason)


def to_instance(client: str, row: Service, transport: str | None = None) -> Flow:
    """Return a flow to the instance `row` from a client that is not a program of this host."""
    flow = Flow(client, None, row.label, unpack(row.vip), row.port, row.proto)
    return flow._replace(transport=transport, instance=row.instance, host=row.host)


def reached(program: int, reach: Reach, row: Service, transport: str) -> Flow:
    """Return the flow of a local program to `row`, the instance picked from the routing decision `reach`."""
    if row.transport == KERNEL_LISTENER and transport != KERNEL:
        transport = FALLBACK
    pairs = zip(reach.instances, reach.verdicts, strict=True)
    matching = (verdict for other, verdict in pairs if other.instance == row.instance and other.host == row.host)
    flow = to_instance(reach.client.label, row)._replace(program=program)
    return flow.with_verdict(next(matching, reach.verdicts[0]), transport)


def matches(pattern: str | None, *texts: object) -> bool:
    """Return whether any text matches a pattern with `*` and `?`, ignoring case. None matches everything."""
    if pattern is None:
        return True
    escaped = pattern.lower().replace("[", "[[]")  # brackets are literal, as in IPv6 addresses
    return any(text is not None and fnmatchcase(str(text).lower(), escaped) for text in texts)


def refusal_reason(rows: Sequence[Service]) -> str:
    """Return why a port refused a client, given all its instances."""
    return ALL_DRAINING if rows and not any(row.state in OPEN for row in rows) else NO_LISTENER
