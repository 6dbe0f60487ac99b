"""Finds out whether the nftables rules of the current network namespace could act on one of its TCP connections.

It errs towards yes. A rule is harmless if it does no more than count, log, accept or change the source address, or if
it tests a protocol, an address or a port that the connection does not have. It follows neither jumps nor sets.
"""

import socket
import sys
from collections.abc import Iterable
from typing import Any, NamedTuple

from appswitch.linux.firewall import nftables
from appswitch.linux.firewall.nftables import BaseChain, Expression

_INET, _NETDEV = 1, 5
_BOTH = (socket.AF_INET, socket.AF_INET6)
#: The address families whose packets the chains of each family of nftables see.
_FAMILIES: dict[int, tuple[int, ...]] = {_INET: _BOTH, _NETDEV: _BOTH} | {family: (family,) for family in _BOTH}
_INPUT_HOOK, _FORWARD_HOOK, _OUTPUT_HOOK, _POSTROUTING_HOOK = 1, 2, 3, 4
_EGRESS_HOOK = 1
#: The expressions that only look at a packet, each with the number of a field that makes it do more, or 0.
_LOOKING = {
    b"bitwise\0": 0,
    b"byteorder\0": 0,
    b"cmp\0": 0,
    b"counter\0": 0,
    b"ct\0": 4,
    b"limit\0": 0,
    b"log\0": 0,
    b"lookup\0": 3,
    b"match\0": 0,
    b"meta\0": 3,
    b"payload\0": 5,
    b"range\0": 0,
}
_ACCEPT = nftables.nested(nftables.verdict(1))
_ZERO = bytes(4)
#: The places from which a rule loads a value.
_FAMILY, _PROTOCOL, _STATE, _NETWORK, _TRANSPORT = "meta 15", "meta 16", "ct 0", "payload 1", "payload 2"
_ESTABLISHED = (2).to_bytes(4, sys.byteorder)
#: The offsets of the source and the destination in each network header.
_ADDRESS_OFFSETS = {socket.AF_INET: (12, 16), socket.AF_INET6: (8, 24)}
#: It stands for the port of a socket that is not bound, which the kernel could have chosen.
_EPHEMERAL_PORT = 49152
#: Each connection goes through the rules and their comparisons. With more than this many, all count as affected.
_MAX_STEPS = 1000


class PacketTest(NamedTuple):
    """Holds if `size` bytes of a `place`, taken as a big-endian number and masked, are from `low` to `high`."""

    place: str
    offset: int
    size: int
    mask: int = -1
    low: int = 0
    high: int = 0
    is_negated: bool = False


class FirewallRule(NamedTuple):
    """Accepts the packets for which its comparisons hold, or else may drop, change or redirect them."""

    comparisons: list[PacketTest]
    accepts: bool


class Chain(NamedTuple):
    """A base chain, as far as it concerns TCP of one address family. `sees_state` is true after connection tracking."""

    family: int
    sees_replies: bool
    sees_state: bool
    rules: list[FirewallRule]
    drops_by_default: bool

    @classmethod
    def from_json(cls, fields: list[Any]) -> Chain:
        chain = cls(*fields)
        rules = [
            FirewallRule([PacketTest(*each) for each in comparisons], accepts) for comparisons, accepts in chain.rules
        ]
        return chain._replace(rules=rules)


class OutgoingConnection(NamedTuple):
    """An outgoing connection. `address` has 4 or 16 bytes, and `own_port` is 0 if its socket is not bound."""

    address: bytes
    port: int
    own_port: int = 0


def dropping_all() -> list[Chain]:
    """Return chains that act on every connection."""
    return [Chain(family, False, False, [], True) for family in _BOTH]


def acting_chains() -> list[Chain]:
    """Return the chains that may drop, change or redirect some TCP connection. Raises OSError."""
    chains = [each for chain in (nftables.base_chains() if nftables.generation() else []) for each in _read(chain)]
    chains = [chain for chain in chains if _chain_may_act(chain, None)]
    steps = len(chains) + sum(1 + len(rule.comparisons) for chain in chains for rule in chain.rules)
    return chains if steps <= _MAX_STEPS else dropping_all()


def may_act(chains: Iterable[Chain], connection: OutgoingConnection) -> bool:
    """Return whether a rule may drop, change or redirect a packet of this connection."""
    family = socket.AF_INET if len(connection.address) == 4 else socket.AF_INET6
    return any(_chain_may_act(chain, connection) for chain in chains if chain.family == family)


def _chain_may_act(chain: Chain, connection: OutgoingConnection | None) -> bool:
    known = _known_bytes(chain, connection)
    for rule in chain.rules:
        results = [_is_met(comparison, known) for comparison in rule.comparisons]
        if rule.accepts and all(results):
            return False
        if not rule.accepts and False not in results:
            return True
    return chain.drops_by_default


def _known_bytes(chain: Chain, connection: OutgoingConnection | None) -> list[tuple[str, int, bytes]]:
    """Return what each of the connection's packets has in this chain, as places with an offset and the bytes there."""
    known = [(_FAMILY, 0, bytes([chain.family])), (_PROTOCOL, 0, bytes([socket.IPPROTO_TCP]))]
    if chain.family == socket.AF_INET:
        known.append((_NETWORK, 9, bytes([socket.IPPROTO_TCP])))
    if chain.sees_state:
        known.append((_STATE, 0, _ESTABLISHED))
    if connection is not None:
        source, destination = _ADDRESS_OFFSETS[socket.AddressFamily(chain.family)]
        own, peer = (connection.own_port or _EPHEMERAL_PORT).to_bytes(2), connection.port.to_bytes(2)
        known.append((_NETWORK, source if chain.sees_replies else destination, connection.address))
        known.append((_TRANSPORT, 0, peer + own if chain.sees_replies else own + peer))
    return known


def _is_met(comparison: PacketTest, known: list[tuple[str, int, bytes]]) -> bool | None:
    """Return None if the result is unknown."""
    for place, offset, data in known:
        start = comparison.offset - offset
        if place == comparison.place and 0 <= start <= len(data) - comparison.size:
            value = int.from_bytes(data[start : start + comparison.size]) & comparison.mask
            return (comparison.low <= value <= comparison.high) != comparison.is_negated
    return None


# Reading the kernel's rules.

_UNKNOWN = PacketTest("", 0, 0)


def _read(chain: BaseChain) -> list[Chain]:
    if chain.family == _NETDEV:
        sees_replies = chain.hook != _EGRESS_HOOK
    else:
        sees_replies = chain.hook not in (_OUTPUT_HOOK, _POSTROUTING_HOOK)
    if chain.hook == _FORWARD_HOOK or (chain.is_nat and sees_replies):  # NAT sees only a connection's first packet
        return []
    rules = list(filter(None, map(_read_rule, nftables.rules_of(chain.family, chain.table, chain.name))))
    sees_state = chain.family != _NETDEV and chain.hook == _INPUT_HOOK
    families = _FAMILIES.get(chain.family, ())
    return [Chain(family, sees_replies, sees_state, rules, chain.drops_by_default) for family in families]


def _read_rule(expressions: list[Expression]) -> FirewallRule | None:
    """Return None for a rule that is harmless for every packet."""
    comparisons: list[PacketTest] = []
    register, loaded = b"", _UNKNOWN  # only the register that was written last is followed
    for name, fields in expressions:
        if name == b"immediate\0" and fields[1] == _ZERO:  # the register of the verdict
            return FirewallRule(comparisons, accepts=nftables.nested(fields[2]) == _ACCEPT)
        if _changes_only_source(name, fields):
            return None
        if name != b"immediate\0" and (name not in _LOOKING or _LOOKING[name] in fields):
            return FirewallRule(comparisons, accepts=False)
        if name in (b"cmp\0", b"range\0"):
            comparisons.append(_compared(loaded, name, fields) if fields[1] == register else _UNKNOWN)
        elif name in (b"limit\0", b"lookup\0", b"match\0"):
            comparisons.append(_UNKNOWN)
        elif name == b"bitwise\0":
            register, loaded = fields[2], _masked(loaded, fields) if fields[1] == register else _UNKNOWN
        elif name == b"byteorder\0":
            loaded = _UNKNOWN
        elif name not in (b"counter\0", b"log\0"):
            register, loaded = fields[1], _loaded(name, fields)
    return None


def _changes_only_source(name: bytes, fields: dict[int, bytes]) -> bool:
    is_iptables = name == b"target\0" and fields[1] in (b"MASQUERADE\0", b"SNAT\0")
    return is_iptables or name == b"masq\0" or (name == b"nat\0" and fields[1] == _ZERO)


def _loaded(name: bytes, fields: dict[int, bytes]) -> PacketTest:
    if name not in (b"ct\0", b"meta\0", b"payload\0"):
        return _UNKNOWN
    offset = int.from_bytes(fields[3]) if name == b"payload\0" else 0
    return PacketTest(f"{name[:-1].decode()} {int.from_bytes(fields[2])}", offset, 0)


def _masked(loaded: PacketTest, fields: dict[int, bytes]) -> PacketTest:
    if loaded.size or fields.get(6, _ZERO) != _ZERO or any(_data(fields[5])):  # a second mask, a shift or an XOR
        return _UNKNOWN
    mask = _data(fields[4])
    return loaded._replace(size=len(mask), mask=int.from_bytes(mask))


def _compared(loaded: PacketTest, name: bytes, fields: dict[int, bytes]) -> PacketTest:
    operator, data = int.from_bytes(fields[2]), _data(fields[3])
    if loaded.size not in (0, len(data)):
        return _UNKNOWN
    value, highest = int.from_bytes(data), (1 << 8 * len(data)) - 1
    last = int.from_bytes(_data(fields[4])) if name == b"range\0" else value
    # The bounds for ==, !=, <, <=, > and >=.
    bounds = ((value, last), (value, last), (0, value - 1), (0, value), (value + 1, highest), (value, highest))
    low, high = bounds[operator]
    return loaded._replace(size=len(data), low=low, high=high, is_negated=operator == 1)


def _data(field: bytes) -> bytes:
    return nftables.nested(field)[1]
