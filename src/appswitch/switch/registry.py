"""The supervisor's programs and their identities. A *claim* is a program's right to a name and virtual IP.

In a cluster, `hosts` is the service table, which has the valid claims of all hosts. This module writes nothing.
"""

import ipaddress
import itertools
import os
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, NamedTuple

from appswitch.linux.isolation import namespace
from appswitch.linux.process import program_processes
from appswitch.model import derived_names
from appswitch.model.address import unpack
from appswitch.model.apps import app_tags, focus
from appswitch.model.apps.opening import Opening
from appswitch.model.containers.container import Container
from appswitch.model.identity import Claim, Identity, Refusal
from appswitch.model.options import forwarder_tags, publication
from appswitch.model.options.allow_list import link_local_entries
from appswitch.model.options.exposure import Exposure, PublishedSocket
from appswitch.model.options.publication import GatewayPort, Publication
from appswitch.model.sandbox import layout
from appswitch.model.virtual_ip import assign, derived_vip, is_shared, resolver_address
from appswitch.switch.fd_store import FdStore, StoredItem, with_prefix
from appswitch.switch.program_request import ProgramRequest
from appswitch.switch.user_limits import PER_USER
from appswitch.table.cluster import gateways
from appswitch.table.store import Table
from appswitch.trap import options as trap_options
from appswitch.trap.options import ProgramOptions
from appswitch.util import previous_release
from appswitch.util.release import NUMBER

#: The key in `ProgramEntry.fds` of the socket to the program's signal tracer.
SIGNAL_TRACER = "signal_tracer"
#: The fields of a `ProgramEntry` that are saved as they are. One that a document lacks keeps its default.
_PLAIN_FIELDS = (
    *("worker", "device", "fenced", "hostname", "own_address", "chose_egress", "interrupted_call", "seccomp_filters"),
    *("release", "was_denied_ring", "proxy_password", "profile", "profile_user", "sandbox_folder"),
    "is_mapped_to_root",
)


class Diags(NamedTuple):
    """A program's sock_diag sockets, by reader. `queries` also identifies its network namespace."""

    worker: int
    queries: int
    relay: int | None = None


@dataclass(slots=True)
class ProgramEntry:
    """A registered program. It first *claims* an identity, and is *attached* once its calls are trapped.

    `since` is its start in seconds since the epoch, and `device` the kind of its network device. `fds` has our
    duplicates of its descriptors by purpose; for a container, `fds["engine"]` is a socket in the engine's namespace.
    `places` are its published host ports, one for each of `fds["ports"]`. `fenced` is the reason why it has a worker to
    itself (`supervisor.workers.isolation`). Its `hostname`, if any, is a second name for its address.
    """

    number: int
    identity: Identity
    options: ProgramOptions
    argv: tuple[str, ...]
    pid: int
    attached: bool = False
    since: float = 0.0
    worker: int = 0
    fds: dict[str, list[int]] = field(default_factory=dict)
    device: str = ""
    places: list[PublishedSocket] = field(default_factory=list)
    fenced: str = ""
    hostname: str | None = None
    #: The addresses that lead to this program alone, and to all with its hostname, or b"" (`model.instance_address`).
    instance_address: bytes = b""
    hostname_address: bytes = b""
    #: What its hostname resolves to inside the program, or "" for its virtual IP.
    own_address: str = ""
    container: Container | None = None
    #: Whether `--egress` was given. Otherwise `options.egress` follows the setting of a switch that adopts it.
    chose_egress: bool = False
    #: With `--restart-calls auto`, the name of the first call that a signal has made fail.
    interrupted_call: str | None = None
    #: How many seccomp filters it had at its start.
    seccomp_filters: int = 1
    #: The number of the release that has started it. Its filters and tracers remain that release's.
    release: int = NUMBER
    #: Whether `appswitch debug` runs for it. This is not saved, because that command asks the next supervisor again.
    is_tracing_paused: bool = field(default=False, compare=False, repr=False)
    #: Whether it has asked for an io_uring without `--io-uring`.
    was_denied_ring: bool = False
    #: Whether its user is root in its user namespace, as under `podman unshare`.
    is_mapped_to_root: bool = False
    #: The password of its proxy. It is not among the options, because those are in the table and in listings.
    proxy_password: str = field(default="", repr=False)
    #: The path of its profile, and the folder in which its sandbox has started, or "". Both serve only messages.
    profile: str = ""
    sandbox_folder: str = ""
    #: The user who has named that profile. With `--user`, that is root.
    profile_user: int = 0
    #: The running programs that its variables named at its start. They only guide placement, and are not saved.
    peers: frozenset[str] = field(default=frozenset(), compare=False, repr=False)
    #: Whether only its own user's programs see its names and address. This follows from the policy, and is not saved.
    is_private: bool = field(default=False, compare=False, repr=False)
    #: Whether this supervisor had no room for descriptors that the program's worker wanted to store. It is not saved.
    lacks_copies: bool = field(default=False, compare=False, repr=False)
    _namespace: int = field(default=0, compare=False, repr=False)

    @property
    def diags(self) -> Diags:
        return Diags(*self.fds["diags"])

    @property
    def instance_addresses(self) -> list[bytes]:
        return [address for address in (self.instance_address, self.hostname_address) if address]

    @property
    def namespace(self) -> int:
        """The inode of its network namespace. A container shares that with its execs and its pod. Raises OSError."""
        self._namespace = self._namespace or namespace.of_socket(self.diags.queries)
        return self._namespace

    @property
    def listener(self) -> int:
        """Its seccomp listener, or the socket to its tracer."""
        return self.fds["listener"][0]

    @property
    def engine_socket(self) -> int:
        """For a container, a socket in the network namespace that its engine has made."""
        return self.fds["engine"][0]

    @property
    def is_made_by_root(self) -> bool:
        """Whether root has made its namespaces. With `--user` alone, the user makes them."""
        return self.identity.uid == 0 or self.container is not None or self.options.generator == trap_options.KERNEL

    @property
    def may_change_network(self) -> bool:
        """Whether it can add devices, routes and firewall rules to its network namespace."""
        return self.identity.uid == 0 or self.is_mapped_to_root

    @property
    def claimant(self) -> int:
        """The user for whom it holds its name and address. Root's forwarder holds them for the user of its target."""
        guest_of = None if self.container else forwarder_tags.guest_of(self.identity)
        return self.identity.uid if guest_of is None else guest_of

    @property
    def wants_signal_tracer(self) -> bool:
        is_needed = self.options.restarts_all_calls or self.interrupted_call is not None
        return is_needed and self.options.allows_signal_tracer

    @property
    def copy(self) -> focus.CopyKey | None:
        """The running application that it belongs to, if any."""
        return None if self.container else focus.key_of(self.identity.uid, self.identity.tags)

    @property
    def forwarded_places(self) -> list[PublishedSocket]:
        """The places that it has only because its application is focused, or because of `--forward`."""
        return [place for place in self.places if place.by_host and not self.opens(place.host_port)]

    @property
    def declared_ports(self) -> list[Exposure | Opening]:
        """The ports of this host that its options ask for."""
        return [*self.options.expose, *self.options.open]

    def has_process(self, pid: int) -> bool:
        """Return whether a process of its network namespace is its own, and not that of a container's sibling."""
        return self.container is None or self.pid in program_processes.lineage(pid)

    def opens(self, host_port: int) -> bool:
        return any(item.host_port == host_port for item in self.options.open)

    def sandbox_layout(self) -> dict[str, str]:
        """Return the access of each path in its sandbox (`model.sandbox.layout`), or nothing if it has no sandbox."""
        fds = self.fds.get("sandbox")
        return layout.decode(os.pread(fds[0], layout.MAX_ENCODED_SIZE, 0)) if fds else {}

    def document(self) -> dict[str, Any]:
        """Return everything except the descriptors themselves, for the next supervisor."""
        name, vip, tags = self.identity.name, self.identity.vip, self.identity.tags
        return {key: getattr(self, key) for key in _PLAIN_FIELDS} | {
            "identity": [name, vip.hex(), tags, self.identity.uid, self.identity.named, self.identity.derived],
            "options": self.options.message(),
            "argv": self.argv,
            "pid": self.pid,
            "since": self.since,
            "fds": {kind: len(fds) for kind, fds in self.fds.items()},
            "places": self.places,
            "instance_address": self.instance_address.hex(),
            "hostname_address": self.hostname_address.hex(),
            "container": self.container,
        }

    def stored_item(self) -> StoredItem:
        return StoredItem(self.document(), [fd for fds in self.fds.values() for fd in fds])

    @classmethod
    def of(cls, number: int, document: dict[str, Any], fds: list[int]) -> ProgramEntry:
        """Rebuild an attached program from its `document` and descriptors."""
        name, vip, tags, uid, named, derived = document["identity"]
        identity = Identity(name, bytes.fromhex(vip), tuple((key, value) for key, value in tags), uid, named, derived)
        options = ProgramOptions.from_message(document["options"])
        entry = cls(number, identity, options, tuple(document["argv"]), document["pid"], True, document["since"])
        entry.release = previous_release.NUMBER  # unless the document has it
        for name in document.keys() & _PLAIN_FIELDS:
            setattr(entry, name, document[name])
        entry.instance_address = bytes.fromhex(document.get("instance_address", ""))
        entry.hostname_address = bytes.fromhex(document.get("hostname_address", ""))
        entry.container = Container.from_document(document["container"]) if document.get("container") else None
        entry.places = [PublishedSocket(*place) for place in document["places"]]
        rest = iter(fds)
        entry.fds = {kind: list(itertools.islice(rest, count)) for kind, count in document["fds"].items()}
        return entry

    def publications(self, host: str) -> list[Publication]:
        identity, at = self.identity, self.options.at
        return [
            Publication(host, self.number, identity.name, identity.vip, identity.uid, at, port)
            for port in self.options.publish
        ]

    def record(self) -> dict[str, Any]:
        """Return the program's record for the service table."""
        identity, container = self.identity, self.container
        exposed = [list(place) for place in self.places if not place.by_host]
        return {
            "pid": self.pid,
            "uid": identity.uid,
            "name": identity.name,
            "vip": unpack(identity.vip),
            "tags": [f"{key}={value}" for key, value in identity.tags],
            "argv": list(self.argv),
            "since": self.since,
            "worker": self.worker,
            "options": self.options.message(),
            **({"exposed": exposed} if exposed else {}),
            **(
                {"sandbox": container.engine_namespace, "container": container.id, "pod": container.in_pod}
                if container
                else {}
            ),
            **({"grantee": container.first_program} if container and container.first_program else {}),
        }


def entries_of(store: FdStore) -> list[ProgramEntry]:
    items = with_prefix(store, "program/")
    return [ProgramEntry.of(int(number), item.document, item.fds) for number, item in items.items()]


def _check_hostname(hostname: str, vip: bytes, live: dict[bytes, list[Claim]], hosts: Table | None) -> None:
    """Raise Refusal if the hostname already resolves to another address."""
    local = {address for address, claims in live.items() for claim in claims if claim.name == hostname}
    elsewhere = hosts.vip_of(hostname) if hosts is not None else None
    if taken := (local | {elsewhere}) - {None, vip}:
        raise Refusal(
            f"the hostname {hostname!r} is already a name of {unpack(min(filter(None, taken)))}: choose another "
            "with --hostname=NAME"
        )


def _related_claims(name: str, hosts: Table | None) -> list[Claim]:
    """Return the cluster's claims to a name, to the one that it is derived from, and to its subdomains."""
    if hosts is None:
        return []
    vips = {hosts.vip_of(name), hosts.vip_of(derived_names.source_name(name) or name), *hosts.vips_below(name)}
    return [claim for vip in filter(None, vips) for claim in hosts.claims(vip)]


def _check_application(identity: Identity, others: Iterable[Identity]) -> None:
    """Raise Refusal if a program of another application file has the virtual IP: the two would share a loopback."""
    if not (files := app_tags.file_digests(identity.tags)):
        return
    for other in others:
        if other.vip == identity.vip and app_tags.file_digests(other.tags) not in (set(), files):
            same_name = identity.name is not None and other.name == identity.name
            what = f"the name {identity.name!r}" if same_name else f"the address {unpack(identity.vip)}"
            raise Refusal(
                f"another folder's application has {what} on this host: choose another with "
                "`appswitch app up --as NAME`"
            )


class Registry:
    def __init__(
        self,
        network: ipaddress.IPv4Network,
        shared: Iterable[str] = (),
        per_user: int = PER_USER,
        egress: str = trap_options.ALLOW,
        transport: str = trap_options.AUTO,
        outside_addresses: tuple[str, ...] = (),
    ) -> None:
        #: The defaults of `--egress` and `--transport`, for programs that do not set them.
        self.egress, self._transport = egress, transport
        self.network = network
        self.outside_addresses = outside_addresses
        self._per_user = per_user
        self._unlimited = {0, os.geteuid()}
        self._shared = tuple(shared)
        self._numbers = itertools.count(1)
        self.entries: dict[int, ProgramEntry] = {}
        #: The claims of running programs that the policy reserves for others (`supervisor.programs.ownership`).
        self.withdrawn: set[Claim] = set()

    def resume(self, store: FdStore) -> None:
        self.entries.update((entry.number, entry) for entry in entries_of(store))
        if "numbers" in store:
            self._numbers = itertools.count(store["numbers"].document["next"])

    def claim(
        self,
        request: ProgramRequest,
        *,
        uid: int,
        pid: int,
        hosts: Table | None = None,
        given: Identity | None = None,
        is_instance_address: Callable[[bytes], bool] = lambda address: False,
    ) -> ProgramEntry:
        """Reserve an identity (`given`, if any) for a new program, or raise Refusal. `hosts` is set in a cluster."""
        if uid not in self._unlimited:
            count = sum(entry.identity.uid == uid for entry in self.entries.values())
            if count >= self._per_user:
                raise Refusal(
                    f"user {uid} has {count} programs under this switch, which is the limit: stop some, or start "
                    "the switch with a higher --per-user"
                )
        live = self._claims_to_respect(request, hosts, is_instance_address)
        reserved = resolver_address(self.network)
        if request.ip is not None and unpack(request.ip) == reserved:
            raise Refusal(f"{reserved} is the address of AppSwitch's resolver: choose another --ip")
        number = next(self._numbers)
        identity = given or assign(
            name=request.name,
            ip=request.ip,
            tags=request.tags,
            uid=uid,
            live=live,
            network=self.network,
            seed=f"{uid}:{pid}:{number}".encode(),
            shared=self._shared,
            is_instance_address=is_instance_address,
            is_real=partial(self._is_named_as_real, request.options.egress_allow),
        )
        for name in filter(None, (request.name, request.hostname)) if uid != 0 else ():
            claims = [*itertools.chain(*live.values()), *_related_claims(name, hosts)]
            derived_names.check(name, uid, claims, is_shared=is_shared(name, self._shared))
        self.check_allow_list(request.options.egress_allow)
        _check_application(identity, (entry.identity for entry in self._claimants()))
        if request.hostname is not None:
            _check_hostname(request.hostname, identity.vip, live, hosts)
        waits = tuple(
            wanted._replace(vip=derived_vip(request.options.linked(wanted.name), self.network))
            for wanted in request.options.wait_for
        )
        entry = ProgramEntry(number, identity, replace(request.options, wait_for=waits), request.argv, pid)
        entry.hostname, entry.chose_egress = request.hostname, request.chose_egress
        entry.proxy_password = request.proxy_password
        if not request.chose_egress:
            entry.options = replace(entry.options, egress=self.egress)
        if not request.chose_transport and entry.options.generator != trap_options.KERNEL:
            entry.options = replace(entry.options, transport=self._transport)
        if entry.options.publish:
            entry.options = replace(entry.options, publish=self._claim_ports(entry, hosts))
        self.entries[number] = entry
        return entry

    def _is_named_as_real(self, new_list: str, address: bytes) -> bool:
        """Return whether the settings, a program's allow list or a new one have exactly this address."""
        lists = {new_list, *(entry.options.egress_allow for entry in self.entries.values())}
        return unpack(address) in self.outside_addresses or any(address in link_local_entries(each) for each in lists)

    def check_allow_list(self, text: str) -> None:
        """Raise Refusal if a list names a link-local address that a running client was given earlier."""
        if not (listed := link_local_entries(text)):
            return
        for entry in self.entries.values():
            if not entry.identity.named and entry.identity.vip in listed:
                raise Refusal(
                    f"the allow list names {unpack(entry.identity.vip)}, which the running client {entry.number} has: "
                    "restart that program, or give the address to `up --outside-address` so that no client gets it"
                )

    def _claim_ports(self, entry: ProgramEntry, hosts: Table | None) -> tuple[GatewayPort, ...]:
        """Return the program's gateway ports, each with a stamp that orders rival claims to it. Raises Refusal."""
        if hosts is None:
            raise Refusal("--at needs a cluster, and this switch is not in one: join one, or leave --at out")
        host_name = hosts.own_name()
        existing = [item for item in gateways.publications(hosts.records, host_name) if item.host != host_name]
        existing += [item for other in self._claimants() for item in other.publications(host_name)]
        known_gateways = gateways.gateways(hosts.records, host_name)
        return tuple(publication.claim(item, known_gateways, existing) for item in entry.publications(host_name))

    def _claims_to_respect(
        self, request: ProgramRequest, hosts: Table | None, is_instance_address: Callable[[bytes], bool]
    ) -> dict[bytes, list[Claim]]:
        """Return the claims that the request must respect, by virtual IP. The address of its name comes last."""
        live: dict[bytes, list[Claim]] = {}
        for entry in self.entries.values():
            for claim in self._claims(entry):
                live.setdefault(claim.vip, []).append(claim)
        if hosts is None:
            return live
        relevant = set() if request.ip is None else {request.ip}
        attempt, is_taken = 0, True
        while request.name is not None and is_taken:  # collect every address that `assign` may try
            vip = derived_vip(request.name, self.network, attempt)
            relevant.add(vip)
            claims = [*live.get(vip, ()), *hosts.claims(vip)]
            is_taken = is_instance_address(vip) or any(claim.name != request.name for claim in claims)
            attempt += 1
        current_vip = hosts.vip_of(request.name) if request.name is not None else None
        for vip in [*relevant, *([] if current_vip is None else [current_vip])]:
            admitted = hosts.claims(vip)
            # If other hosts (`host` is "" for this one) claim it too, only the claims that have won count.
            if any(claim.host for claim in admitted):
                admitted_here = {(claim.name, claim.uid) for claim in admitted if not claim.host}
                local_claims = [claim for claim in live.pop(vip, ()) if (claim.name, claim.uid) in admitted_here]
                live[vip] = [*(claim for claim in admitted if claim.host), *local_claims]
        if current_vip in live:
            live[current_vip] = live.pop(current_vip)  # moves it to the end
        return live

    def _claimants(self) -> list[ProgramEntry]:
        """Return the programs that still hold their name and address."""
        entries = self.entries.values()
        return [entry for entry in entries if not (self.withdrawn and self._wanted(entry)[0] in self.withdrawn)]

    def wanted_claims(self) -> set[Claim]:
        """Return the claims of all programs, including withdrawn ones."""
        return {claim for entry in self.entries.values() for claim in self._wanted(entry)}

    def _claims(self, entry: ProgramEntry) -> list[Claim]:
        wanted = self._wanted(entry)
        return [claim for claim in wanted if claim not in self.withdrawn] if self.withdrawn else wanted

    def _wanted(self, entry: ProgramEntry) -> list[Claim]:
        """Return a program's claims to its address: one for its name, and one for a different hostname."""
        identity, hostname = entry.identity, entry.hostname
        uid = entry.claimant
        claims = [Claim(identity.name, identity.vip, uid, identity.derived, is_shared(identity.name, self._shared))]
        if hostname not in (None, identity.name):
            claims.append(Claim(hostname, identity.vip, uid, False, is_shared(hostname, self._shared)))
        return [replace(claim, private=True) for claim in claims] if entry.is_private else claims

    def release(self, number: int) -> ProgramEntry | None:
        return self.entries.pop(number, None)

    def attached(self) -> list[ProgramEntry]:
        return [entry for entry in self.entries.values() if entry.attached]

    def claims(self, vip: bytes) -> list[Claim]:
        """Return the claims of the attached programs with this virtual IP, for the table."""
        return [claim for entry in self.sharing(vip) for claim in self._claims(entry)]

    def sharing(self, vip: bytes) -> list[ProgramEntry]:
        return [entry for entry in self.attached() if entry.identity.vip == vip]

    def siblings(self, entry: ProgramEntry) -> list[ProgramEntry]:
        """Return the other attached programs in a container's network namespace."""
        if (container := entry.container) is None:
            return []
        others = (other for other in self.attached() if other is not entry and other.container is not None)
        nearby = (
            other
            for other in others
            if other.container and other.container.engine_namespace == container.engine_namespace
        )
        return [other for other in nearby if other.namespace == entry.namespace]

    def programs_of(self, worker: int) -> list[ProgramEntry]:
        return [entry for entry in self.attached() if entry.worker == worker]
