"""Decides whether a program may ping a destination. It may only if it could also connect there.

A ping has no port. So it is allowed if the rules and allow list entries without a port allow it, or if the sender may
reach a port at which the destination's program listens. Health does not count.
"""

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Sequence
from typing import NamedTuple

from appswitch.model.identity import Claim
from appswitch.model.policy.groups import Verdict
from appswitch.model.policy.party import Party
from appswitch.model.policy.verdict import Access
from appswitch.model.routing.results import Deny
from appswitch.model.routing.sandbox_other_programs import SandboxedClient
from appswitch.model.service import ICMP, TCP, UDP, Service

#: A port number and its protocol.
Port = tuple[int, int]
NO_PORT = 0, ICMP
#: Rules with ports or protocols can together deny every connection. If one of these is allowed, they do not.
SAMPLE_PORTS = (1, TCP), (65535, TCP), (1, UDP), (65535, UDP)
SERVERS_POLICY = "the policy of the server's host"


class PingedProgram(NamedTuple):
    """The programs of one host ("" is this one) that the policy cannot tell apart, and the ports that they serve.

    `has_tags` is false for those of another host without a row in the table. Only that host can apply the policy.
    """

    host: str
    party: Party
    ports: Collection[Port] = ()
    has_tags: bool = True


class MayPing(NamedTuple):
    """The permission to ping a program. `unenforced` is the denial that an audited allow list has not enforced."""

    server: PingedProgram
    verdict: Verdict
    unenforced: Deny | None = None


def deciding_port(is_allowed: Callable[[Port], bool], served: Iterable[Port] = ()) -> Port:
    """Return the port whose verdict is that of a ping to a destination with these `served` ports."""
    is_open = is_allowed(NO_PORT)
    if is_open and any(map(is_allowed, SAMPLE_PORTS)):
        return NO_PORT
    return next(filter(is_allowed, served), SAMPLE_PORTS[0] if is_open else NO_PORT)


def served_ports(rows: Iterable[Service]) -> list[Port]:
    """Return the ports of those rows that other programs can reach."""
    return sorted({(row.port, row.proto) for row in rows if row.port and not row.own_only})


def programs_at(rows: Iterable[Service], claims: Iterable[Claim], access: Access) -> list[PingedProgram]:
    """Describe the programs at a virtual IP. Each of this host must have a row, whose port may be 0."""
    by_party: defaultdict[tuple[str, Party], list[Service]] = defaultdict(list)
    for row in rows:
        if not row.alone:
            by_party[row.host, access.party(row)].append(row)
    described = {"", *(host for host, _ in by_party)}
    programs = [PingedProgram(host, party, served_ports(own)) for (host, party), own in by_party.items()]
    return programs + [
        PingedProgram(claim.host, Party(claim.name or "", claim.vip, uid=claim.uid), has_tags=False)
        for claim in claims
        if claim.host not in described
    ]


def decide(
    client: Party, sandbox: SandboxedClient | None, programs: Sequence[PingedProgram], access: Access
) -> list[MayPing] | Deny:
    """Return a permission for each host that may answer, or the denial. The list is empty if nothing runs there."""
    decisions = [_decide_for(client, sandbox, program, access) for program in programs]
    by_host = {each.server.host: each for each in reversed(decisions) if isinstance(each, MayPing)}
    denial = next((each for each in decisions if isinstance(each, Deny)), None)
    return list(by_host.values()) if by_host or denial is None else denial


def _decide_for(
    client: Party, sandbox: SandboxedClient | None, server: PingedProgram, access: Access
) -> MayPing | Deny:
    def verdict_at(port: Port) -> Verdict:
        return access.verdict(client, server.party, *port) if server.has_tags else Verdict(True, SERVERS_POLICY)

    def is_allowed(port: Port) -> bool:
        return verdict_at(port).allowed and (sandbox is None or sandbox.may_reach(server.party, port[0]))

    if is_allowed(port := deciding_port(is_allowed, server.ports)):
        return MayPing(server, verdict_at(port))
    verdict = verdict_at(deciding_port(lambda each: verdict_at(each).allowed, server.ports))
    if sandbox is None or not verdict.allowed:
        return Deny(verdict.rule, server.party.label, verdict.line)
    denial = sandbox.denial(server.party, 0)
    return MayPing(server, verdict, denial) if sandbox.is_audited else denial
