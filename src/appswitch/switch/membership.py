"""What makes a switch a member of a cluster: settings, from a wish and from what is remembered of the last time."""

from __future__ import annotations

import hashlib
import json
import os
import re
import socket
from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict, dataclass, field, fields, replace
from ipaddress import IPv4Network
from typing import Any, NamedTuple

from appswitch.cluster import keys, serf, underlay
from appswitch.cluster.ring import Ring, name_of
from appswitch.cluster.serf import SerfSettings
from appswitch.cluster.token import ADDRESSES, Token, TokenError, decode, encode, new_label
from appswitch.control import paths
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.linux import addresses, storage
from appswitch.text.number import span, whole

GOSSIP_PORT = 7942
LAN, WAN, LOCAL = "lan", "wan", "local"
TIMINGS = (LAN, WAN, LOCAL)
_NAME = re.compile(r"[A-Za-z0-9]([A-Za-z0-9._-]{0,61}[A-Za-z0-9])?")
_STATE = "/var/lib/appswitch"
MAX_SEEDS, MAX_PEERS = 16, 256
FLAG, ENVIRONMENT = "flag", "environment"
#: An enrollment: this host creates the authority.
FOUND = "found"

Address = tuple[str, int]
#: Another member's name, address and gossip port.
Peer = tuple[str, str, int]


@dataclass(frozen=True, slots=True)
class Wish:
    """What was asked for: None where nothing was said. `interface` is an interface's name or an address."""

    token: str | None = field(default=None, repr=False)
    interface: str | None = None
    advertise: str | None = None
    port_range: str | None = None
    name: str | None = None
    gossip_port: str | None = None
    timings: str | None = None
    serf: str | None = field(default=None, repr=False)
    serf_port: str | None = None
    serf_join: str | None = None
    secure: str | None = None

    def __bool__(self) -> bool:
        return any(value is not None for value in asdict(self).values())

    def document(self) -> dict[str, str]:
        """For a request. Older switches refuse keys that they do not know."""
        return {key: value for key, value in asdict(self).items() if value is not None}


class SavedOption(NamedTuple):
    """An option of `up` as it was given.

    `origin`: FLAG, ENVIRONMENT or the path of a settings file.
    `overrides`: digests of the values that it took precedence over.
    """

    values: tuple[str, ...]
    origin: str = FLAG
    overrides: tuple[str, ...] = ()


def saved_options(document: Any) -> dict[str, SavedOption]:
    """Parse their JSON form. Raises TypeError or ValueError if it is malformed."""
    return {
        str(name): SavedOption(tuple(map(str, values)), str(origin), tuple(map(str, overrides)))
        for name, (values, origin, overrides) in dict(document).items()
    }


@dataclass(frozen=True, slots=True)
class Membership:
    """A member's settings. `interface` "": the address is that from which `seeds` are reached.

    `advertise` "": the address is told to others as it is. `seeds`: where other members listen for gossip.
    `serf`: None unless this host is a member of a Serf cluster, too. `wear`: see `cluster.key_usage`.
    `token_key`: the name of the key in the last token used. `drained` and `options` (see `cli.settings.saved`) are
    restored when the host rejoins. `peers`: the other members, failed ones included.
    `secure`: programs' traffic uses the tunnel, and `trust_file` has this host's identity. `enrollment`: how it gets
    one, while it joins: FOUND, or a token.
    """

    name: str
    label: str
    ring: Ring = field(repr=False)
    interface: str = ""
    advertise: str = ""
    port_range: tuple[int, int] | None = None
    gossip_port: int = GOSSIP_PORT
    timings: str = LAN
    seeds: tuple[Address, ...] = ()
    serf: SerfSettings | None = None
    wear: Mapping[str, int] = field(default_factory=dict)
    token_key: str = field(default="", compare=False)
    drained: bool = False
    options: Mapping[str, SavedOption] = field(default_factory=dict)
    peers: tuple[Peer, ...] = field(default=(), compare=False)
    secure: bool = False
    enrollment: str = field(default="", compare=False, repr=False)

    def with_seeds(self, live: Sequence[Address]) -> Membership:
        """Keep earlier members behind the live ones: the last host to shut down may be the one that never returns."""
        return replace(self, seeds=tuple(dict.fromkeys([*live, *self.seeds]))[:MAX_SEEDS])

    def continues(self, earlier: Membership | None) -> bool:
        """Whether the cluster has already admitted this host, under this name and with these keys."""
        return earlier is not None and (self.label, self.name, self.ring) == (earlier.label, earlier.name, earlier.ring)

    def token(self, own: Address, others: Sequence[Address]) -> str:
        """The token that lets others join: this host's address first."""
        found = tuple(dict.fromkeys([own, *others]))[:ADDRESSES]
        return encode(Token(self.label, self.ring.secret, found))

    def document(self) -> dict[str, Any]:
        """As it is kept in a file and told to the router."""
        told = {"ring": self.ring.document(), "serf": self.serf and self.serf.document()}
        return {item.name: getattr(self, item.name) for item in fields(self)} | told

    @classmethod
    def of(cls, document: Mapping[str, Any]) -> Membership:
        """From such a document, perhaps of the time of a single key; KeyError, TypeError or ValueError."""
        ports = document["port_range"]
        return cls(
            str(document["name"]),
            str(document["label"]),
            Ring.of(document["ring"]) if "ring" in document else Ring.founded(bytes.fromhex(document["secret"])),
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
            tuple((str(name), str(address), int(port)) for name, address, port in document.get("peers", ())),
            bool(document.get("secure")),
            str(document.get("enrollment", "")),
        )


def resolve(
    wish: Wish,
    remembered: Membership | None,
    default_name: Callable[[], str],
    network: IPv4Network | None = None,
) -> Membership:
    """The settings for a wish. SwitchError with one sentence when it cannot be granted.

    What the wish leaves open is as it was the last time in the same cluster. Without a token and a memory a new
    cluster is made, with a new secret, whose names have addresses in `network`.
    """
    token = _token(wish.token) if wish.token is not None else None
    if remembered is not None and token is not None and token.label != remembered.label:
        remembered = None
    enrollment = _enrollment(wish, token, remembered)
    has_key = token is not None and not token.pin  # else the admin sends it
    if remembered is None:
        secret = token.secret if token is not None and has_key else keys.new_secret()
        remembered = Membership("", token.label if token else new_label(network), Ring.founded(secret))
    elif (
        token
        and has_key
        and not remembered.secure
        and name_of(token.secret) not in (*remembered.ring.known, remembered.token_key)
    ):
        # Only a key that is new to this host: a token in a settings file outlives the removal of its key.
        remembered = replace(remembered, ring=Ring.founded(token.secret))  # the key was changed meanwhile
    found = replace(
        remembered,
        name=host_name(wish.name) if wish.name is not None else remembered.name or default_name(),
        interface=wish.interface if wish.interface is not None else remembered.interface,
        advertise=_address("--advertise", wish.advertise) if wish.advertise is not None else remembered.advertise,
        port_range=_ports(wish.port_range) if wish.port_range is not None else remembered.port_range,
        gossip_port=_port(wish.gossip_port) if wish.gossip_port is not None else remembered.gossip_port,
        timings=wish.timings if wish.timings is not None else remembered.timings,
        seeds=tuple(dict.fromkeys([*(token.addresses if token is not None else ()), *remembered.seeds])),
        serf=_serf(wish, remembered.serf),
        token_key=name_of(token.secret) if token is not None else remembered.token_key,
        enrollment=enrollment,
    )
    if (enrollment or found.secure) and found.gossip_port == 65535:
        raise SwitchError("a secure cluster also uses the port after --gossip-port: choose one below 65535")
    if wish.timings is not None and wish.timings not in TIMINGS:
        raise SwitchError(f"--timings takes {', '.join(TIMINGS[:-1])} or {TIMINGS[-1]}, not {wish.timings!r}")
    if wish.advertise is not None and wish.interface is None:
        # An address of this host's is the one to listen at; another is what a translator in between shows.
        own = any(item.address == found.advertise for item in addresses.assigned())
        found = replace(found, interface=found.advertise if own else found.interface)
    here(found)
    return found


def _enrollment(wish: Wish, token: Token | None, remembered: Membership | None) -> str:
    """Raises SwitchError rather than let a host that should be secure start in the clear."""
    asked, is_secure = wish.secure == "true", remembered is not None and remembered.secure
    if (asked or is_secure or (token is not None and token.pin)) and os.geteuid() != 0:
        raise SwitchError("a secure cluster needs root, to set up its WireGuard tunnel: run this with sudo")
    if is_secure:
        return ""
    if token is not None and token.pin:
        return encode(token)
    if asked and remembered is not None:
        raise SwitchError(
            "this host's cluster is not secure: leave --secure out, and convert the cluster with `appswitch trust "
            "init` and `appswitch trust enforce`; or run `appswitch leave` to create a new one"
        )
    if asked and token is not None:
        raise SwitchError("the token is from a cluster that is not secure: leave --secure out, or convert that cluster")
    return FOUND if asked else ""


class Here(NamedTuple):
    """Where a member is: the address that others are told, and the host's own that takes their connections."""

    address: str
    bind: str


def here(membership: Membership, now: str = "") -> Here:
    """Where this host is; `now` is the address of its own that was used last. SwitchError when it has none."""
    try:
        if membership.interface:
            bind = underlay.choose(membership.interface, addresses.assigned(), now)
        elif membership.seeds:
            bind = underlay.towards(membership.seeds, now)
        else:
            raise SwitchError(
                "the address at which others reach this host is not known: name it, or its interface, with "
                "--node-interface"
            )
    except underlay.NoAddress as error:
        raise SwitchError(str(error)) from None
    return Here(membership.advertise or bind, bind)


def _serf(wish: Wish, remembered: SerfSettings | None) -> SerfSettings | None:
    try:
        return serf.resolve(wish.serf, wish.serf_port, wish.serf_join, remembered)
    except serf.SerfRefused as error:
        raise SwitchError(str(error)) from None


def _token(text: str) -> Token:
    try:
        return decode(text)
    except TokenError as error:
        raise SwitchError(str(error)) from None


def host_name(text: str) -> str:
    """The text, if it can be a host's name in the cluster. SwitchError."""
    if not _NAME.fullmatch(text):
        raise SwitchError(
            f"{text!r} cannot be a host's name: use letters, digits, '-', '_' and '.', at most 63 of them"
        )
    return text


def _address(option: str, text: str) -> str:
    if not underlay.is_address(text) or not underlay.can_be_reached(text):
        raise SwitchError(f"{option} takes an IPv4 or IPv6 address at which other hosts reach this one, not {text!r}")
    return text


def _port(text: str) -> int:
    number = whole(text, 1, 65535)
    if number is None:
        raise SwitchError(f"--gossip-port takes a number from 1 to 65535, not {text!r}")
    return number


def _ports(text: str) -> tuple[int, int]:
    found = span(text, 1, 65535)
    if found is None:
        raise SwitchError(f"--port-range takes two ports such as 40000-41000, not {text!r}")
    return found


def default_name(run_dir: RunDir) -> str:
    """Stable, and another for each switch of a machine: the host's name and 4 hex digits."""
    try:
        with open("/etc/machine-id", encoding="ascii") as file:
            machine = file.read().strip()
    except (OSError, UnicodeDecodeError):
        machine = ""
    namespace = os.stat("/proc/self/ns/net").st_ino
    digits = hashlib.sha256(os.fsencode(f"{machine} {namespace} {run_dir}")).hexdigest()[:4]
    short = re.sub(r"[^A-Za-z0-9-]", "-", socket.gethostname().partition(".")[0]).strip("-")[:50] or "host"
    return f"{short}-{digits}"


# memory ----------------------------------------------------------------------------------------------------


def memory_path(run_dir: RunDir, environ: Mapping[str, str], uid: int) -> str:
    """Where the switch of a run directory remembers its cluster, over its ends: a secret file."""
    if run_dir != paths.own(environ, uid):
        return f"{run_dir}.cluster"
    if uid == 0:
        return f"{_STATE}/cluster.json"
    return f"{paths.user_state(environ)}/cluster.json"


def recall(path: str) -> Membership | None:
    """What is remembered; None when nothing is. SwitchError when it cannot be read, or is another user's."""
    remedy = "restore it from a backup, or remove it, and join again with `appswitch up --join TOKEN` and its options"
    try:
        with open(os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK), encoding="utf-8") as file:
            if os.fstat(file.fileno()).st_uid != os.geteuid():
                raise SwitchError(f"{path}, which has the cluster's key, belongs to another user: remove it")
            return Membership.of(json.load(file))
    except (FileNotFoundError, NotADirectoryError):
        return None
    except OSError as error:
        raise SwitchError(f"cannot read {path}, which has the cluster's key ({error.strerror}): {remedy}") from None
    except (ValueError, LookupError, TypeError, OverflowError, RecursionError):
        raise SwitchError(f"{path}, which has the cluster's key, is damaged: {remedy}") from None


def remember(path: str, membership: Membership) -> None:
    """Save it, readable by this user alone. Raises OSError."""
    storage.write_atomically(path, json.dumps(membership.document()).encode())


def forget(path: str) -> bool:
    """Whether there was anything to forget. Raises SwitchError if the file stays."""
    try:
        return storage.remove_durably(path)
    except OSError as error:
        raise SwitchError(
            f"cannot remove {path} ({error.strerror}), so this host stays a member: fix that, then try again"
        ) from None
