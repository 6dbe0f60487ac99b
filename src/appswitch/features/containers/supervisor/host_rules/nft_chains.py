"""Interprets the rules of nftables and iptables-nft for `chains.py` (linux/netfilter/nf_tables.h).

A rule is a list of expressions. Most load a field of the packet into a register, or compare that register. Only the
latest load is followed, and whatever is not understood may or may not match.
"""

import os
import sys
from collections.abc import Callable, Iterator, Sequence
from functools import cache, partial

from appswitch.features.containers.supervisor.host_rules import chains
from appswitch.features.containers.supervisor.host_rules.chains import (
    Action,
    Bounds,
    BridgedTraffic,
    MatchedRule,
    Truth,
)
from appswitch.linux.firewall import nftables
from appswitch.linux.firewall.nftables import BaseChain, Expression, nested

_INET, _IPV4, _BRIDGE, _IPV6 = 1, 2, 7, 10
#: The prefix of the switch's own tables, which concern only traffic between hosts.
_OWN_TABLES = b"appswitch"
_VERDICTS = {1: Action.ACCEPT, -1: Action.CONTINUE, -3: Action.JUMP, -4: Action.GOTO, -5: Action.RETURN}
_BLOCKING = (b"reject\0", b"queue\0", b"fwd\0", b"tproxy\0", b"synproxy\0")
_PASSIVE = (b"counter\0", b"log\0")
_VERDICT_REGISTER = bytes(4)
#: The keys of the expression `meta`.
_PROTOCOL, _IIF, _OIF, _IIFNAME, _OIFNAME, _NFPROTO, _IBRNAME, _OBRNAME = 1, 4, 5, 6, 7, 15, 17, 18
_NETWORK_HEADER = 1
#: The offsets of the source and destination in the header of each IP version.
_ADDRESS_OFFSETS = {4: (12, 16), 6: (8, 24)}
_EQUAL, _NOT_EQUAL = 0, 1
#: The attributes of a set's element. One that has only these is a single value, and no range.
_KEY, _DATA, _COMMENT = 1, 2, 6
#: The prefix of the sets that are written inside a rule.
_ANONYMOUS = b"__"

#: The alternatives for a register's content. It is empty if that is unknown.
Loaded = Sequence[Bounds]
Elements = Sequence[dict[int, bytes]]


class NftChains:
    """The current namespace's rules. Each chain is read when a packet first reaches it. Methods raise OSError."""

    def __init__(self) -> None:
        self._base_chains = [
            chain
            for chain in nftables.base_chains()
            if chain.hook in chains.HOOKS and not chain.is_nat and not chain.table.startswith(_OWN_TABLES)
        ]
        self._rules_of = cache(nftables.rules_of)
        self._elements_of = cache(nftables.elements_of)

    def may_affect(self, traffic: BridgedTraffic) -> bool:
        families = (_INET, _BRIDGE, _IPV4 if traffic.source.version == 4 else _IPV6)
        return any(
            chains.may_affect(
                _text(base.name), partial(self._steps, traffic, base), drops_by_default=base.drops_by_default
            )
            for base in self._base_chains
            if base.family in families
        )

    def _steps(self, traffic: BridgedTraffic, base: BaseChain, chain: str) -> Iterator[MatchedRule]:
        elements = partial(self._elements_of, base.family, base.table)
        for rule in self._rules_of(base.family, base.table, os.fsencode(chain) + b"\0"):
            yield from _steps_of(rule, traffic, base, elements)


def _steps_of(
    rule: Sequence[Expression], traffic: BridgedTraffic, base: BaseChain, elements: Callable[[bytes], Elements]
) -> list[MatchedRule]:
    """Return what one rule may do to the packet. With a map of verdicts, it may do several things."""
    is_certain, register = True, b""
    loaded: Loaded = ()
    for name, fields in rule:
        is_met: Truth = True
        if name in (b"meta\0", b"payload\0", b"ct\0"):
            register, loaded = fields.get(1, b""), _load(name, fields, traffic, base)
        elif name == b"bitwise\0":
            register, loaded = fields[2], _bitwise(fields, loaded if fields[1] == register else ())
        elif name == b"cmp\0":
            is_met = _compare(fields, loaded if fields[1] == register else ())
        elif name == b"lookup\0" and fields.get(3) == _VERDICT_REGISTER:
            return _mapped_steps(elements(fields[1]), loaded if fields[2] == register else (), is_certain=is_certain)
        elif name == b"lookup\0" and 3 not in fields and fields[1].startswith(_ANONYMOUS) and fields[2] == register:
            is_member = _is_member(elements(fields[1]), loaded)
            is_met = chains.negated(is_member, when=any(fields.get(5, b"")))
        elif name == b"match\0":
            is_met = chains.extension_match(fields[1].rstrip(b"\0"), fields.get(3, b""), traffic.states)
        elif name == b"target\0":
            return [MatchedRule(is_certain, chains.extension_action(fields[1].rstrip(b"\0")))]
        elif name == b"immediate\0" and fields[1] == _VERDICT_REGISTER:
            return [_verdict(fields[2], is_certain=is_certain)]
        elif name in _BLOCKING:
            return [MatchedRule(is_certain, Action.BLOCK)]
        elif name not in _PASSIVE:
            is_met, loaded = None, ()
        if is_met is False:
            return []
        is_certain = is_certain and is_met is True
    return [MatchedRule(is_certain, Action.CONTINUE)]


def _load(name: bytes, fields: dict[int, bytes], traffic: BridgedTraffic, base: BaseChain) -> Loaded:
    """Return what an expression loads from the packet."""
    key, offset, length = (int.from_bytes(fields.get(number, b"")) for number in (2, 3, 4))
    if name == b"ct\0":  # the key 0 is the connection's state
        return [] if key else [_exactly(state.to_bytes(4, sys.byteorder)) for state in traffic.states]
    if name == b"meta\0":
        return [bounds] if (bounds := _meta(key, traffic, base)) else []
    addresses = dict(
        zip(_ADDRESS_OFFSETS[traffic.source.version], (traffic.sources, traffic.destinations), strict=True)
    )
    if key != _NETWORK_HEADER or offset not in addresses or length > len(traffic.source.packed):
        return []
    low, high = addresses[offset]
    return [(low[:length], high[:length])]


def _meta(key: int, traffic: BridgedTraffic, base: BaseChain) -> Bounds | None:
    is_v4 = traffic.source.version == 4
    if key == _PROTOCOL:
        return _exactly(b"\x08\x00" if is_v4 else b"\x86\xdd")
    if base.family == _BRIDGE:  # there, the interfaces are the bridge's ports
        return traffic.interface(base.hook, outgoing=key == _OBRNAME) if key in (_IBRNAME, _OBRNAME) else None
    if key == _NFPROTO:
        return _exactly(bytes([_IPV4 if is_v4 else _IPV6]))
    if key in (_IIFNAME, _OIFNAME):
        return traffic.interface(base.hook, outgoing=key == _OIFNAME)
    if key in (_IIF, _OIF) and traffic.interface(base.hook, outgoing=key == _OIF):
        return _exactly(traffic.bridge_index.to_bytes(4, sys.byteorder))
    return None


def _bitwise(fields: dict[int, bytes], loaded: Loaded) -> Loaded:
    """Return the result of an AND with a constant. That of any other operation is unknown."""
    mask, xor = (_constant(fields.get(number, b"")) for number in (4, 5))
    results = [chains.masked(bounds, mask) for bounds in loaded]
    return () if not mask or any(xor) or None in results else [bounds for bounds in results if bounds]


def _compare(fields: dict[int, bytes], loaded: Loaded) -> Truth:
    if (operator := int.from_bytes(fields[2])) not in (_EQUAL, _NOT_EQUAL):
        return None
    is_equal = chains.agreed([chains.equals(bounds, _constant(fields[3])) for bounds in loaded])
    return chains.negated(is_equal, when=operator == _NOT_EQUAL)


def _is_member(elements: Elements, loaded: Loaded) -> Truth:
    if not _is_comparable(elements, loaded):
        return None
    keys = {_constant(element[_KEY]) for element in elements}
    return chains.agreed([low in keys for low, _ in loaded])


def _mapped_steps(elements: Elements, loaded: Loaded, *, is_certain: bool) -> list[MatchedRule]:
    """Return the verdicts of a map that the packet may get."""
    if _is_comparable(elements, loaded):
        elements = [element for element in elements if _exactly(_constant(element[_KEY])) in loaded]
        is_certain = is_certain and len(loaded) == 1
    else:
        is_certain = False
    return [_verdict(element[_DATA], is_certain=is_certain) for element in elements if _DATA in element]


def _is_comparable(elements: Elements, loaded: Loaded) -> bool:
    """Return whether the register and the set both have single values of the same size."""
    if not loaded or any(low != high for low, high in loaded):
        return False
    first_value, _ = loaded[0]
    size = len(first_value)
    return all(
        element.keys() <= {_KEY, _DATA, _COMMENT} and len(_constant(element.get(_KEY, b""))) == size
        for element in elements
    )


def _verdict(data: bytes, *, is_certain: bool) -> MatchedRule:
    fields = nested(nested(data)[2])
    action = _VERDICTS.get(int.from_bytes(fields[1], signed=True), Action.BLOCK)
    return MatchedRule(is_certain, action, _text(fields.get(2, b"")))


def _constant(data: bytes) -> bytes:
    return nested(data).get(1, b"")


def _exactly(value: bytes) -> Bounds:
    return value, value


def _text(name: bytes) -> str:
    return os.fsdecode(name.rstrip(b"\0"))
