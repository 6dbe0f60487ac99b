"""A host's cluster membership, which the supervisor passes to the router, and the file (cluster.json) that saves it.

`label` is the cluster's ID, `ring` its set of keys, and `seeds` the members to join through. In a *secure* cluster,
hosts have certificates, and a join token's `pin` is the hash of the authority's certificate.

A host remembers up to 16 members as seeds. It keeps trying them for as long as it is alone, and otherwise for a day.
Its `peers` and the `missing` hosts are tried without a time limit (retries.py)."""

import hashlib
import json
import os
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, fields, replace
from typing import Any, NamedTuple

from appswitch.cluster import underlay
from appswitch.cluster.ring import Ring
from appswitch.cluster.serf import SerfSettings
from appswitch.cluster.token import MAX_ADDRESSES, Token, encode
from appswitch.control.errors import SwitchError
from appswitch.linux import storage
from appswitch.linux.network import addresses

GOSSIP_PORT = 7942
DEFAULT_TIMINGS = "lan"
#: A secure member's file has this key in place of "seeds". A reader that knows no secure clusters therefore refuses
#: the file, instead of joining the other hosts without the tunnel.
_SECURE_SEEDS = "secure_seeds"
_MACHINE_IDS = ("/etc/machine-id", "/sys/class/dmi/id/product_uuid")
#: The limits on the saved seeds and members, from which a restarted host learns of the others.
MAX_SEEDS = 16
MAX_PEERS = 256
#: Values of `SavedOption.origin`.
FLAG = "flag"
ENVIRONMENT = "environment"
#: The `enrollment` of a host that creates the certificate authority.
FOUNDER = "found"
#: The end of each message that says why this host cannot create a secure cluster.
UNENCRYPTED_REMEDY = "or, on a network that you trust, add --unencrypted (APPSWITCH_UNENCRYPTED=1)"
NO_ADDRESS_PROBLEM = "this host has no address by which others could reach it: see `appswitch logs`"
SECURE_UNSUPPORTED = "the cluster is secure, but this switch runs without support for secure clusters"

Address = tuple[str, int]
#: Another member's name, address and gossip port.
Peer = tuple[str, str, int]


class SavedOption(NamedTuple):
    """An option of `up` as it was given. `overrides` has digests of the values that it took precedence over."""

    values: tuple[str, ...]
    origin: str = FLAG  # or ENVIRONMENT, or the path of a settings file
    overrides: tuple[str, ...] = ()


def saved_options(document: Any) -> dict[str, SavedOption]:
    """Parse the JSON form of saved options. Raises TypeError or ValueError if it is malformed."""
    return {
        str(name): SavedOption(tuple(map(str, values)), str(origin), tuple(map(str, overrides)))
        for name, (values, origin, overrides) in dict(document).items()
    }


@dataclass(frozen=True, slots=True)
class Membership:
    """A member's settings and saved state. The field names are the keys of cluster.json."""

    name: str
    label: str
    ring: Ring = field(repr=False)
    #: If empty, this host uses the address from which it reaches `seeds`.
    interface: str = ""
    #: If empty, this host advertises its own address.
    advertise: str = ""
    port_range: tuple[int, int] | None = None
    gossip_port: int = GOSSIP_PORT
    timings: str = DEFAULT_TIMINGS
    #: The gossip addresses of other members.
    seeds: tuple[Address, ...] = ()
    #: Set if this host is also a member of a Serf cluster.
    serf: SerfSettings | None = None
    #: The number of packets that each key has encrypted, by the key's name (`cluster.key_usage`).
    wear: Mapping[str, int] = field(default_factory=dict)
    #: The name of the key in the last token used.
    token_key: str = field(default="", compare=False)
    #: These two are restored when the host rejoins: see `cli.settings.saved`.
    drained: bool = False
    options: Mapping[str, SavedOption] = field(default_factory=dict)
    #: The other members, including failed ones.
    peers: tuple[Peer, ...] = field(default=(), compare=False)
    #: Programs' traffic uses the tunnel, and `trust_file` has this host's identity.
    secure: bool = False
    #: How a joining host gets that identity: FOUNDER, or a token.
    enrollment: str = field(default="", compare=False, repr=False)
    #: The last token of a secure cluster that this switch was given, to join again after an absence. It is not saved.
    join_token: str = field(default="", compare=False, repr=False)
    #: The upper limit of the tunnel's MTU, or 0.
    tunnel_mtu: int = 0
    #: One of `tunnel.PORT_MODES`, or "" for the cluster's default.
    tunnel_ports: str = ""
    #: The `machine_digest` of the machine that got that identity.
    machine: str = field(default="", compare=False)
    #: The hosts that have failed over a day ago.
    missing: tuple[Peer, ...] = field(default=(), compare=False)

    @property
    def needs_certificate(self) -> bool:
        """Whether this host is a member of a secure cluster, or is about to become one."""
        return self.secure or bool(self.enrollment)

    def with_seeds(self, live: Sequence[Address]) -> Membership:
        """Put the live members first, but keep earlier ones: the live ones may never return after a shutdown."""
        return replace(self, seeds=tuple(dict.fromkeys([*live, *self.seeds]))[:MAX_SEEDS])

    def continues(self, earlier: Membership | None) -> bool:
        """Return whether the cluster has already admitted this host, under this name and with these keys."""
        return earlier is not None and (self.label, self.name, self.ring) == (earlier.label, earlier.name, earlier.ring)

    def token(self, own: Address, others: Sequence[Address]) -> str:
        """Return a token with which others can join. It lists this host's address first."""
        members = tuple(dict.fromkeys([own, *others]))[:MAX_ADDRESSES]
        return encode(Token(self.label, self.ring.secret, members))

    def document(self) -> dict[str, Any]:
        """Return the JSON form, which is saved in the file and sent to the router."""
        nested = {"ring": self.ring.document(), "serf": self.serf and self.serf.document()}
        return {item.name: getattr(self, item.name) for item in fields(self)} | nested

    @classmethod
    def of(cls, document: Mapping[str, Any]) -> Membership:
        """Parse the JSON form, or raise KeyError, TypeError or ValueError."""
        ports = document["port_range"]
        return cls(
            str(document["name"]),
            str(document["label"]),
            Ring.of(document["ring"]),
            str(document["interface"]),
            str(document["advertise"]),
            (int(ports[0]), int(ports[1])) if ports else None,
            int(document["gossip_port"]),
            str(document["timings"]),
            tuple((str(address), int(port)) for address, port in document["seeds"]),
            SerfSettings.of(document["serf"]) if document.get("serf") else None,
            {str(name): int(count) for name, count in dict(document.get("wear", {})).items()},
            str(document.get("token_key", "")),
            bool(document.get("drained")),
            saved_options(document.get("options", {})),
            _peers(document.get("peers", ())),
            bool(document.get("secure")),
            str(document.get("enrollment", "")),
            join_token=str(document.get("join_token", "")),
            tunnel_mtu=int(document.get("tunnel_mtu", 0)),
            tunnel_ports=str(document.get("tunnel_ports", "")),
            machine=str(document.get("machine", "")),
            missing=_peers(document.get("missing", ())),
        )


def _peers(document: Any) -> tuple[Peer, ...]:
    return tuple((str(name), str(address), int(port)) for name, address, port in document)


class HostAddresses(NamedTuple):
    """A member's advertised address, and the local address at which it accepts connections."""

    address: str
    bind: str


def choose_addresses(membership: Membership, current: str = "") -> HostAddresses:
    """Choose this host's addresses, preferring the local address `current`. Raises SwitchError if it has none."""
    try:
        if membership.interface:
            bind = underlay.choose(membership.interface, addresses.assigned(), current)
        elif membership.seeds:
            bind = underlay.source_address_for(membership.seeds, current)
        else:
            raise SwitchError(
                "the address at which others reach this host is not known: name it, or its interface, with "
                "--node-interface"
            )
    except underlay.NoAddress as error:
        raise SwitchError(str(error)) from None
    return HostAddresses(membership.advertise or bind, bind)


def machine_digest(membership_path: str) -> str:
    """Return a value that usually differs on a machine that was cloned from this one's disk."""
    digest = hashlib.sha256(os.fsencode(membership_path))
    for path in _MACHINE_IDS:
        with suppress(OSError), open(path, "rb") as file:
            digest.update(file.read())
    return digest.hexdigest()[:16]


def sibling_path(membership_path: str, name: str) -> str:
    """Return the path of another state file: that of the membership file, with `name` in place of "cluster"."""
    before, _, after = membership_path.rpartition("cluster")
    return f"{before}{name}{after}"


def load(path: str) -> Membership | None:
    """Load the saved membership, if any. Raises SwitchError if the file is unreadable, damaged or another user's."""
    remedy = "restore it from a backup, or remove it, and join again with `appswitch up --join TOKEN` and its options"
    try:
        with open(os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK), encoding="utf-8") as file:
            if os.fstat(file.fileno()).st_uid != os.geteuid():
                raise SwitchError(f"{path}, which has the cluster's key, belongs to another user: remove it")
            return _from_file(json.load(file))
    except FileNotFoundError, NotADirectoryError:
        return None
    except OSError as error:
        raise SwitchError(f"cannot read {path}, which has the cluster's key ({error.strerror}): {remedy}") from None
    except ValueError, LookupError, TypeError, OverflowError, RecursionError:
        raise SwitchError(f"{path}, which has the cluster's key, is damaged: {remedy}") from None


def _from_file(document: Any) -> Membership:
    if _SECURE_SEEDS in document:
        return Membership.of(document | {"seeds": document[_SECURE_SEEDS], "secure": True})
    return Membership.of(document)


def save(path: str, membership: Membership) -> None:
    """Save the membership, readable only by this user. Raises OSError."""
    document = membership.document()
    del document["join_token"]
    if membership.secure:
        document[_SECURE_SEEDS] = document.pop("seeds")
    storage.write_atomically(path, json.dumps(document).encode())


def remove(path: str) -> bool:
    """Remove the saved membership, and return whether there was one. Raises SwitchError if that fails."""
    try:
        return storage.remove_durably(path)
    except OSError as error:
        raise SwitchError(
            f"cannot remove {path} ({error.strerror}), so this host stays a member: fix that, then try again"
        ) from None
