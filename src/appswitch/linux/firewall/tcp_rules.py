"""Finds out whether the nftables rules of the current network namespace could act on its own TCP connections.

It errs towards yes. Only these are known to be harmless: chains for forwarded packets, rules for another protocol, and
rules that do no more than count, log or accept.
"""

import socket

from appswitch.linux.firewall import nftables
from appswitch.linux.firewall.nftables import BaseChain, Expression

_INET, _NETDEV = 1, 5
_BOTH = (socket.AF_INET, socket.AF_INET6)
#: The address families whose packets the chains of each family of nftables see.
_FAMILIES: dict[int, tuple[int, ...]] = {_INET: _BOTH, _NETDEV: _BOTH} | {family: (family,) for family in _BOTH}
_FORWARD_HOOK = 2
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
_META_L4PROTO = (16).to_bytes(4)
_EQUAL = bytes(4)


def affected_families() -> set[int]:
    """Return the address families whose TCP packets a rule may drop, change or redirect. Raises OSError."""
    chains = nftables.base_chains() if nftables.generation() else []
    return {family for chain in chains if _may_act(chain) for family in _FAMILIES.get(chain.family, ())}


def _may_act(chain: BaseChain) -> bool:
    if chain.hook == _FORWARD_HOOK:
        return False
    return chain.drops_by_default or any(map(_rule_may_act, nftables.rules_of(chain.family, chain.table, chain.name)))


def _rule_may_act(rule: list[Expression]) -> bool:
    has_loaded_protocol = False
    for name, fields in rule:
        if name == b"immediate\0" and nftables.nested(fields[2]) == _ACCEPT:
            return False
        if name not in _LOOKING or _LOOKING[name] in fields:
            return True
        is_protocol_test = has_loaded_protocol and name == b"cmp\0" and fields[2] == _EQUAL
        if is_protocol_test and nftables.nested(fields[3])[1][0] != socket.IPPROTO_TCP:
            return False
        has_loaded_protocol = name == b"meta\0" and fields[2] == _META_L4PROTO
    return False
