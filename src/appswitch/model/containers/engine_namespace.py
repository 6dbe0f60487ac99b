"""Routes connections to an *engine namespace*: the network namespace that an engine made for a container or pod.

An engine namespace's addresses are additional addresses of the programs in it, and the same policy applies as for their
virtual IP. A connection is made directly if the engine would allow it, and otherwise over the engine's network. Below,
`own` is the client's engine namespace (None outside containers) and `target` the server's. An *attachment* is one
address of an engine namespace.

On a direct connection, the server sees a container of the same network at its engine address, and a program at its
virtual IP. Root on a pod's node gets in at every port, so that the kubelet's probes do.
"""

from collections.abc import Iterable, Sequence
from typing import Any, NamedTuple

from appswitch.model.address import is_link_local, is_v4, pack
from appswitch.model.containers.container import Attachment, Container
from appswitch.model.containers.engine_tags import NETWORK
from appswitch.model.identity import Identity, Tags
from appswitch.model.policy.party import Party
from appswitch.model.policy.verdict import Access
from appswitch.model.routing import balance
from appswitch.model.routing.results import Audited, ByEngine, Deny, Reach
from appswitch.model.service import Service
from appswitch.model.states import DOWN, OPEN

#: The network of the pods that no NetworkPolicy selects.
PODS = "pods"


class EngineNamespace(NamedTuple):
    """An engine namespace as all hosts know it. `host` is "" for this host.

    `id` is the cookie of its namespace. `name`, `vip` and `tags` are the identity of its first container. `programs`
    are its containers without their execs, and `aliases` their unscoped names. With `private`, it shares its loopback
    with no other. `plain` means that it has no `appswitch.*` label, and `owner` is its pod or Compose project.
    `detour` is why it takes its engine's network (`detours.py`), or "". With `open_to_members`, it or a neighbour does,
    so its closed ports must be reachable there for the containers that would otherwise connect directly.
    `engine_names` are those of `Container`, with the changes since it has started.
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
    detour: str = ""
    open_to_members: bool = False
    engine_names: tuple[tuple[str, str], ...] = ()
    host: str = ""

    def value(self) -> list[Any]:
        """Return the value of its record in the service table: all fields but `host`."""
        return list(self[:-1])

    @classmethod
    def from_record(cls, host: str, value: Any) -> EngineNamespace | None:
        """Parse the record of any host. Return None if it is malformed."""
        try:
            id_, name, vip, tags, attachments, programs, aliases, private, plain, pod, owner, *newer = value
            detour, open_to_members, *newest = newer or ("", False)
            names = tuple((str(network), str(each)) for network, each in (newest[0] if newest else ()))
            pairs = tuple((str(key), str(text)) for key, text in tags)
            lists = tuple(map(_parse_attachment, attachments)), tuple(map(int, programs)), tuple(map(str, aliases))
        except TypeError, ValueError, OverflowError:
            return None
        if not (isinstance(id_, int) and isinstance(name, str) and isinstance(vip, bytes) and len(vip) == 16):
            return None
        flags = bool(private), bool(plain), bool(pod)
        return cls(id_, name, vip, pairs, *lists, *flags, str(owner), str(detour), bool(open_to_members), names, host)

    def attachment(self, address: bytes) -> Attachment | None:
        return next((attached for attached in self.attachments if pack(attached.address) == address), None)

    def source_for(self, destination: bytes) -> bytes | None:
        """Return its source address on the engine's network, or None if it has none of that family."""
        same_family = [attached for attached in self.attachments if is_v4(pack(attached.address)) == is_v4(destination)]
        same_family.sort(key=lambda attached: (not attached.is_on_link(destination), attached.internal))
        return pack(same_family[0].address) if same_family else None

    def party(self, access: Access) -> Party:
        """Return its party for policy. A container counts as a program of root."""
        return Party(self.name, self.vip, self.tags, 0, access.user_name(self.host, 0), self.host or access.host)

    def serves(self, row: Service) -> bool:
        """Return whether a listener accepts new connections at these addresses. For a pod, Kubernetes decides."""
        return row.state != DOWN if self.pod else row.state in OPEN


class PodFacts(NamedTuple):
    """The node agent's report on a pod. `selected` says whether a NetworkPolicy selects it, or is None if unknown.

    `detour` is another cause for which it takes the pod network, or "".
    """

    tags: Tags = ()
    selected: bool | None = None
    uid: str = ""
    detour: str = ""


def _parse_attachment(fields: Sequence[Any]) -> Attachment:
    address, prefix, network, internal, isolated, routed, *_ = fields
    attachment = Attachment(str(address), int(prefix), str(network), bool(internal), bool(isolated), bool(routed))
    pack(attachment.address), attachment.subnet  # validation: both raise ValueError
    return attachment


def namespace_at(
    candidates: Iterable[EngineNamespace], address: bytes, viewer: EngineNamespace | None
) -> EngineNamespace | None:
    """Return the engine namespace that `address` means to a client in `viewer` (None outside containers).

    The viewer itself ranks first, then its networks, then this host. Every host's engine assigns the same addresses, so
    another host's engine namespace counts only on a network that spans hosts.
    """
    best, best_rank = None, 0
    for engine_namespace in candidates:
        if (attachment := engine_namespace.attachment(address)) is None:
            continue
        shares_network = viewer is not None and _attachment_on_same_network(viewer, attachment) is not None
        if engine_namespace.host:
            rank = 1 if attachment.routed and (engine_namespace.pod or shares_network) else 0
        elif viewer is not None and engine_namespace.id == viewer.id:
            rank = 4
        else:
            rank = 3 if shares_network else 2
        if rank > best_rank:
            best, best_rank = engine_namespace, rank
    return best


def _attachment_on_same_network(engine_namespace: EngineNamespace, other: Attachment) -> Attachment | None:
    """Return the engine namespace's own attachment to the network of `other`, in the same address family."""
    for attachment in engine_namespace.attachments:
        is_same_family = (":" in attachment.address) == (":" in other.address)
        if other.network and attachment.network == other.network and is_same_family:
            return attachment
    return None


def direct_source(
    client: Identity, own: EngineNamespace | None, target: EngineNamespace, address: bytes
) -> bytes | None:
    """Return the client's address as the server sees it, or None if the connection must use the engine's network."""
    if own is not None and (own.host, own.id) == (target.host, target.id):
        return address
    target_attachment = target.attachment(address)
    if target_attachment is None or target_attachment.isolated:
        return None
    if own is None:
        return None if target.host else client.source_for(address)
    own_attachment = _attachment_on_same_network(own, target_attachment)
    if own_attachment is None or own_attachment.isolated or (target.host and not target.pod):
        return None
    return pack(own_attachment.address)


def resolve(
    client: Identity,
    own: EngineNamespace | None,
    target: EngineNamespace,
    destination: tuple[bytes, int],
    protocol: int,
    rows: Sequence[Service],
    access: Access,
) -> Reach | ByEngine | Deny:
    """Decide a connection to an address of `target`. `rows` are the target's listeners at that port."""
    address, port = destination
    rows = [row for row in rows if row.accepts(address)]
    rows = [row for row in rows if row.specificity == max(other.specificity for other in rows)]
    party, server = access.party(client), access.party(rows[0]) if rows else target.party(access)
    verdict = access.verdict(party, server, port, protocol, routed=True)
    if not verdict.allowed:
        return Deny(verdict.rule, server.label, verdict.line)
    source = direct_source(client, own, target, address)
    rows = [row for row in rows if access.party(row) == server and (source == address or target.serves(row))]
    if not balance.usable(rows):  # all are drained, so there is nothing to balance
        rows = rows[:1]
    if source is None or not rows:
        return ByEngine(party, verdict, server.label, no_listener=source is not None)
    return (Audited if verdict.audit else Reach)(rows, address, source, party, [verdict] * len(rows))


def network_tags(attachments: Iterable[Attachment]) -> Tags:
    networks = {attached.network for attached in attachments if attached.network and not attached.isolated}
    return tuple((NETWORK, network) for network in sorted(networks))


def is_left_to_engine(
    container: Container | None, own: EngineNamespace | None, address: bytes, *, egress: str, virtual: bool
) -> bool:
    """Return whether an address that no service has is always left to the engine's network, as without AppSwitch.

    `egress` is the container's egress setting. `virtual` is true if the address is in a range of virtual IPs.
    """
    if container is None or own is None or not container.engine_first:  # it does not keep the engine's networking
        return False
    on_link = [attached for attached in own.attachments if attached.is_on_link(address)]
    if egress == "deny":  # the default on internal networks
        return container.plain and any(attached.internal for attached in on_link)
    # Kubernetes clusters have services at link-local addresses, and some take pod addresses from our default range.
    return bool(on_link) or is_link_local(address) or (virtual and container.in_pod)
