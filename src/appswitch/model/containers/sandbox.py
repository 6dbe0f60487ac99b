"""A sandbox: the network namespace that an engine made for a container or a pod, as all hosts know it. Pure.

Its addresses are further addresses of the programs in it. A connection to one passes the same policy as one to their
virtual IP. It is made directly if the engine would let it through, and otherwise on the engine's network.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any, NamedTuple

from appswitch.model.address import is_link_local, is_v4, pack
from appswitch.model.containers.container import Attachment, Container
from appswitch.model.containers.engine_tags import NETWORK
from appswitch.model.identity import Identity, Tags
from appswitch.model.policy.party import Party
from appswitch.model.policy.verdict import Access
from appswitch.model.routing import balance
from appswitch.model.routing.decision import Audited, ByEngine, Deny, Reach
from appswitch.model.service import Service
from appswitch.model.states import DOWN, OPEN

#: The network of the pods that no NetworkPolicy selects.
PODS = "pods"


class Sandbox(NamedTuple):
    """`id`: the cookie of its namespace. `name`, `vip`, `tags`: the identity of its first container.

    `programs`: its containers, without their execs. `aliases`: their names without a scope. `private`, `plain`,
    `owner`: see `Container`. `host`: "" is this one.
    """

    id: int
    name: str
    vip: bytes
    tags: Tags
    attachments: tuple[Attachment, ...]
    programs: tuple[int, ...] = ()
    aliases: tuple[str, ...] = ()
    private: bool = True
    plain: bool = False
    pod: bool = False
    owner: str = ""
    host: str = ""

    def value(self) -> list[Any]:
        """For its record."""
        return list(self[:-1])

    @classmethod
    def of(cls, host: str, value: Any) -> Sandbox | None:
        """From any host's record; None if that is malformed."""
        try:
            id_, name, vip, tags, places, programs, aliases, private, plain, pod, owner, *_ = value
            pairs = tuple((str(key), str(text)) for key, text in tags)
            lists = tuple(map(_attachment, places)), tuple(map(int, programs)), tuple(map(str, aliases))
        except (TypeError, ValueError, OverflowError):
            return None
        if not (isinstance(id_, int) and isinstance(name, str) and isinstance(vip, bytes) and len(vip) == 16):
            return None
        return cls(id_, name, vip, pairs, *lists, bool(private), bool(plain), bool(pod), str(owner), host)

    def attachment(self, address: bytes) -> Attachment | None:
        return next((each for each in self.attachments if pack(each.address) == address), None)

    def source_for(self, destination: bytes) -> bytes | None:
        """The address that it would send from on the engine's network; None if it has none of that family."""
        same = [each for each in self.attachments if is_v4(pack(each.address)) == is_v4(destination)]
        same.sort(key=lambda each: (not each.is_on_link(destination), each.internal))
        return pack(same[0].address) if same else None

    def party(self, access: Access) -> Party:
        """Containers are root's programs."""
        return Party(self.name, self.vip, self.tags, 0, access.user_name(self.host, 0), self.host or access.host)

    def serves(self, row: Service) -> bool:
        """Whether the listener takes new connections at these addresses. Kubernetes decides that for a pod."""
        return row.state != DOWN if self.pod else row.state in OPEN


class PodFacts(NamedTuple):
    """What the node agent says of a pod. `selected`: by a NetworkPolicy; None if that is not known now."""

    tags: Tags = ()
    selected: bool | None = None
    uid: str = ""


def _attachment(fields: Sequence[Any]) -> Attachment:
    address, prefix, network, internal, isolated, routed, *_ = fields
    found = Attachment(str(address), int(prefix), str(network), bool(internal), bool(isolated), bool(routed))
    pack(found.address), found.subnet  # both raise ValueError
    return found


def holder(candidates: Iterable[Sandbox], address: bytes, viewer: Sandbox | None) -> Sandbox | None:
    """Which of the sandboxes with this address it means to the viewer (None: a program of this host).

    Every host's engine gives out the same addresses, so another host's counts only on a network that spans hosts.
    """
    best, best_rank = None, 0
    for sandbox in candidates:
        theirs = sandbox.attachment(address)
        if theirs is None:
            continue
        if sandbox.host:
            rank = int(theirs.routed and (sandbox.pod or (viewer is not None and _shared(viewer, theirs) is not None)))
        elif viewer is None:
            rank = 2
        else:
            rank = 4 if sandbox.id == viewer.id else 3 if _shared(viewer, theirs) is not None else 2
        if rank > best_rank:
            best, best_rank = sandbox, rank
    return best


def _shared(sandbox: Sandbox, theirs: Attachment) -> Attachment | None:
    """Its own attachment to the same network, of the same family."""
    for ours in sandbox.attachments:
        if theirs.network and ours.network == theirs.network and (":" in ours.address) == (":" in theirs.address):
            return ours
    return None


def direct_source(client: Identity, own: Sandbox | None, target: Sandbox, address: bytes) -> bytes | None:
    """The client's address as the server sees it; None if the connection must cross the engine's network."""
    if own is not None and (own.host, own.id) == (target.host, target.id):
        return address
    theirs = target.attachment(address)
    if theirs is None or theirs.isolated:
        return None
    if own is None:
        return None if target.host else client.source_for(address)
    ours = _shared(own, theirs)
    return None if ours is None or ours.isolated or (target.host and not target.pod) else pack(ours.address)


def resolve(
    client: Identity,
    own: Sandbox | None,
    target: Sandbox,
    destination: tuple[bytes, int],
    protocol: int,
    rows: Sequence[Service],
    access: Access,
) -> Reach | ByEngine | Deny:
    """What becomes of a connection to one of the target's addresses. `rows`: the target's, at that port."""
    address, port = destination
    rows = [row for row in rows if row.takes(address)]
    rows = [row for row in rows if row.nearness == max(other.nearness for other in rows)]
    party, server = access.party(client), access.party(rows[0]) if rows else target.party(access)
    verdict = access.verdict(party, server, port, protocol, routed=True)
    if not verdict.allowed:
        return Deny(verdict.rule, server.label, verdict.line)
    source = direct_source(client, own, target, address)
    rows = [row for row in rows if access.party(row) == server and (source == address or target.serves(row))]
    if not balance.usable(rows):  # drained, so there is nothing to balance
        rows = rows[:1]
    if source is None or not rows:
        return ByEngine(party, verdict, server.label, no_listener=source is not None)
    return (Audited if verdict.audit else Reach)(rows, address, source, party, [verdict] * len(rows))


def network_tags(attachments: Iterable[Attachment]) -> Tags:
    return tuple(sorted({(NETWORK, each.network) for each in attachments if each.network and not each.isolated}))


def way_out(container: Container | None, own: Sandbox | None, address: bytes, *, egress: str, virtual: bool) -> bool:
    """Whether an address that no service has is left to the engine's network, as under runc, whatever else applies.

    `egress`: the container's setting. `virtual`: the address is of a range that switches give out.
    """
    if container is None or own is None or not container.engine_first:
        return False
    on_link = [each for each in own.attachments if each.is_on_link(address)]
    if egress == "deny":  # by default on internal networks
        return container.plain and any(each.internal for each in on_link)
    # Clusters have services at link-local addresses, and some take their pods' addresses from our default range.
    return bool(on_link) or (virtual and (is_link_local(address) or container.in_pod))
