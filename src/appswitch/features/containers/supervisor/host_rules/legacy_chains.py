"""Interprets the tables of iptables-legacy for `chains.py` (linux/netfilter_ipv4/ip_tables.h). It does no I/O."""

import socket
import struct
from collections.abc import Iterator
from functools import partial
from typing import Any, NamedTuple

from appswitch.features.containers.supervisor.host_rules import chains
from appswitch.features.containers.supervisor.host_rules.chains import Action, BridgedTraffic, MatchedRule, Truth
from appswitch.linux.firewall.xtables import LAYOUTS, LegacyTable

#: The start of struct ipt_ip and ip6t_ip6: two addresses, their masks, two interfaces, their masks, the protocol, the
#: flags, and the flags that invert conditions.
_SELECTORS = {
    socket.AF_INET: struct.Struct("=4s4s4s4s16s16s16s16sHBB"),
    socket.AF_INET6: struct.Struct("=16s16s16s16s16s16s16s16sHxBB"),
}
_GOTO = {socket.AF_INET: 2, socket.AF_INET6: 4}
_NOT_INCOMING, _NOT_OUTGOING, _NOT_SOURCE, _NOT_DESTINATION = 0x01, 0x02, 0x08, 0x10
#: The header of a match or target: its size and name.
_EXTENSION = struct.Struct("=H29sx")
_VERDICTS = {-2: Action.ACCEPT, -5: Action.RETURN}
_HOOK_COUNT = 5


class _Rule(NamedTuple):
    """An entry. `extensions` has the name and data of each match, and `destination` the offset to which it jumps."""

    selectors: tuple[Any, ...]
    extensions: list[tuple[bytes, bytes]]
    action: Action
    destination: int


class LegacyChains:
    """The chains of one table. A built-in one is named by its hook's number."""

    def __init__(self, table: LegacyTable) -> None:
        self._family = table.family
        offsets = struct.unpack(f"={2 * _HOOK_COUNT}I", table.hook_offsets)
        hooks = [hook for hook in range(_HOOK_COUNT) if table.hooks >> hook & 1]
        #: The names of the chains by their offset, their rules by name, and the policies by hook.
        self._names = {offsets[hook]: str(hook) for hook in hooks}
        self._rules: dict[str, list[_Rule]] = {}
        self._policies: dict[int, Action] = {}
        policy_hooks = {offsets[_HOOK_COUNT + hook]: hook for hook in hooks}
        start, chain = 0, ""
        for entry in table.entries:
            chain, end = self._names.get(start, chain), start + len(entry)
            *matches, (target, data) = _extensions(entry, LAYOUTS[table.family].matches)
            if target == b"ERROR":  # this entry names the chain that follows
                self._names[end] = data.partition(b"\0")[0].decode(errors="replace")
            elif start in policy_hooks:
                self._policies[policy_hooks[start]] = _action(target, data, end)[0]
            else:
                rule = _Rule(_SELECTORS[table.family].unpack_from(entry), matches, *_action(target, data, end))
                self._rules.setdefault(chain, []).append(rule)
            start = end

    def may_affect(self, traffic: BridgedTraffic) -> bool:
        if (traffic.source.version == 4) != (self._family == socket.AF_INET):
            return False
        return any(
            chains.may_affect(str(hook), partial(self._steps, traffic, hook), drops_by_default=policy is Action.BLOCK)
            for hook, policy in self._policies.items()
            if hook in chains.HOOKS
        )

    def _steps(self, traffic: BridgedTraffic, hook: int, chain: str) -> Iterator[MatchedRule]:
        for rule in self._rules.get(chain, ()):
            is_certain = True
            for is_met in self._conditions(rule, traffic, hook):
                if is_met is False:
                    break
                is_certain = is_certain and is_met is True
            else:
                is_goto = rule.action is Action.JUMP and rule.selectors[-2] & _GOTO[self._family]
                yield MatchedRule(
                    is_certain, Action.GOTO if is_goto else rule.action, self._names.get(rule.destination, "")
                )

    def _conditions(self, rule: _Rule, traffic: BridgedTraffic, hook: int) -> Iterator[Truth]:
        source, destination, source_mask, destination_mask, *interfaces, protocol, flags, inverted = rule.selectors
        incoming, outgoing, incoming_mask, outgoing_mask = interfaces
        for bounds, value, mask, flag in (
            (traffic.interface(hook, outgoing=False), incoming, incoming_mask, _NOT_INCOMING),
            (traffic.interface(hook, outgoing=True), outgoing, outgoing_mask, _NOT_OUTGOING),
            (traffic.sources, source, source_mask, _NOT_SOURCE),
            (traffic.destinations, destination, destination_mask, _NOT_DESTINATION),
        ):
            if any(mask):
                wanted = (int.from_bytes(value) & int.from_bytes(mask)).to_bytes(len(mask))  # a name may end with +
                yield chains.negated(chains.equals(chains.masked(bounds, mask), wanted), when=bool(inverted & flag))
        if protocol or flags & ~_GOTO[self._family]:
            yield None
        for name, data in rule.extensions:
            yield chains.extension_match(name, data, traffic.states)


def _extensions(entry: bytes, start: int) -> Iterator[tuple[bytes, bytes]]:
    """Yield the name and data of an entry's matches, and last those of its target."""
    while start < len(entry):
        size, name = _EXTENSION.unpack_from(entry, start)
        yield name.partition(b"\0")[0], entry[start + _EXTENSION.size : start + size]
        start += size


def _action(target: bytes, data: bytes, next_entry: int) -> tuple[Action, int]:
    """Return what a target does, and the offset to which it jumps. The standard target has no name."""
    if target:
        return chains.extension_action(target), -1
    (verdict,) = struct.unpack_from("=i", data)
    if verdict < 0:
        return _VERDICTS.get(verdict, Action.BLOCK), -1
    return Action.CONTINUE if verdict == next_entry else Action.JUMP, verdict
