"""Policy routing rules (ip-rule(8)) that send some UDP for a namespace's own addresses out through its device.

The relay, which forwards programs' datagrams, then sees those like any others. The kernel evaluates rules in order of
preference, and the first normally looks up the local table, so that rule is moved behind ours while we have any.
`TABLE` routes each address to the device. The program's own process fills it (`routes`), and any process with a
NETLINK_ROUTE socket in the namespace can change the rules later (`Rules`).
"""

import errno
import socket
import struct
from collections.abc import Iterable
from contextlib import suppress
from typing import NamedTuple

from appswitch.linux.network import netlink_frames as frames
from appswitch.linux.network.netlink import (
    RT_SCOPE_LINK,
    RT_TABLE_LOCAL,
    RTA_DST,
    RTA_OIF,
    RTA_PREFSRC,
    RTM_NEWROUTE,
    RTMSG,
    RTN_UNICAST,
    RTPROT_BOOT,
    Message,
    family_of,
)
from appswitch.linux.network.netlink_frames import ACK, CREATE, attribute

TABLE = 77
#: The preferences of our rules, and of the local table's rule: normally, and while it is behind ours.
_PREFERENCE = 50
_LOCAL_FIRST = 0
_LOCAL_LATER = 100
_RTM_NEWRULE = 32
_RTM_DELRULE = 33
_FRA_DST = 1
_FRA_IIFNAME = 3
_FRA_PRIORITY = 6
_FRA_IP_PROTO = 22
_FRA_DPORT_RANGE = 24
_FR_ACT_TO_TBL = 1
#: Requests per datagram. Their replies must fit in the socket's buffer.
_BATCH_SIZE = 64
#: The most leftover rules to delete per family. Any more come from a program that may add them as fast as we delete.
_MAX_LEFTOVER_RULES = 1024
#: The most datagrams to skip that are not replies. There are none unless another process sends them.
_MAX_STRAY_DATAGRAMS = 16
#: The most replies to discard that arrived after their request was abandoned.
_MAX_LATE_REPLIES = _BATCH_SIZE + _MAX_STRAY_DATAGRAMS
#: These errors mean that the rule is already in the desired state.
_ALREADY_DONE = (errno.EEXIST, errno.ENOENT)


class RoutingRule(NamedTuple):
    """Sends UDP for the packed local address `destination` and the ports `first` to `last` through the device."""

    destination: bytes
    first: int
    last: int


def routes(index: int, addresses: Iterable[str]) -> list[Message]:
    """Return the requests that fill `TABLE`: each address is routed through the device, with itself as the source."""
    messages = []
    for address in addresses:
        family = family_of(address)
        packed = socket.inet_pton(family, address)
        scope = RT_SCOPE_LINK if family == socket.AF_INET else 0
        body = RTMSG.pack(family, len(packed) * 8, 0, 0, TABLE, RTPROT_BOOT, scope, RTN_UNICAST, 0)
        body += attribute(RTA_DST, packed) + attribute(RTA_OIF, struct.pack("=I", index))
        messages.append((RTM_NEWROUTE, CREATE, body + attribute(RTA_PREFSRC, packed)))
    return messages


def _message(
    family: int, preference: int, table: int, selectors: bytes = b"", prefix_length: int = 0, *, delete: bool = False
) -> Message:
    body = RTMSG.pack(family, prefix_length, 0, 0, table, 0, 0, _FR_ACT_TO_TBL, 0)
    body += attribute(_FRA_PRIORITY, struct.pack("=I", preference)) + selectors
    return (_RTM_DELRULE, ACK, body) if delete else (_RTM_NEWRULE, CREATE, body)


def rule_message(rule: RoutingRule, *, delete: bool = False) -> Message:
    selectors = attribute(_FRA_DST, rule.destination) + attribute(_FRA_IIFNAME, b"lo\0")
    selectors += attribute(_FRA_IP_PROTO, bytes([socket.IPPROTO_UDP]))
    selectors += attribute(_FRA_DPORT_RANGE, struct.pack("=HH", rule.first, rule.last))
    return _message(_family(rule), _PREFERENCE, TABLE, selectors, len(rule.destination) * 8, delete=delete)


def delete_any_rule_message(family: int) -> Message:
    """Build a request that deletes any one of our rules. It fails with ENOENT if there is none."""
    return _message(family, _PREFERENCE, 0, delete=True)


def move_local_rule_messages(family: int, *, behind: bool) -> list[Message]:
    """Build the requests that move the local table's rule behind ours, or back to first. It is never absent."""
    new_preference, old_preference = (_LOCAL_LATER, _LOCAL_FIRST) if behind else (_LOCAL_FIRST, _LOCAL_LATER)
    return [
        _message(family, new_preference, RT_TABLE_LOCAL),
        _message(family, old_preference, RT_TABLE_LOCAL, delete=True),
    ]


def _family(rule: RoutingRule) -> int:
    return socket.AF_INET if len(rule.destination) == 4 else socket.AF_INET6


class Rules:
    """Manages the rules of one namespace through a NETLINK_ROUTE socket in it.

    A hostile program may have a copy of the socket, so no call blocks. The kernel replies before send() returns.
    """

    def __init__(self, netlink: socket.socket, *, used: bool) -> None:
        """With `used`, first delete any rules that a previous process may have left."""
        self._socket = netlink
        self._sequence = 0
        self.current: frozenset[RoutingRule] = frozenset()
        if used:
            self.clear()

    def clear(self) -> None:
        """Delete the rules that another process or a failed `set` has left, as far as the kernel allows."""
        self.current = frozenset()
        with suppress(OSError):
            for _ in range(_MAX_LATE_REPLIES):
                self._socket.recv(65536, socket.MSG_DONTWAIT)
        for family in (socket.AF_INET, socket.AF_INET6):
            with suppress(OSError):  # no IPv6
                had_leftovers = False
                for _ in range(_MAX_LEFTOVER_RULES):
                    if any(self._request([delete_any_rule_message(family)])):
                        break
                    had_leftovers = True
                if had_leftovers:  # otherwise the local rule was not moved, and adding it again would duplicate it
                    self._request(move_local_rule_messages(family, behind=False))

    def set(self, wanted: frozenset[RoutingRule]) -> None:
        """Replace the current rules with these. Raises OSError if the kernel refuses or another process interferes."""
        new, old = wanted - self.current, self.current - wanted
        old_families, new_families = {_family(rule) for rule in self.current}, {_family(rule) for rule in wanted}
        messages: list[Message] = []
        for family in sorted(new_families - old_families):
            messages += move_local_rule_messages(family, behind=True)
        messages += [rule_message(rule, delete=True) for rule in sorted(old)]
        messages += [rule_message(rule) for rule in sorted(new)]
        for family in sorted(old_families - new_families):
            messages += move_local_rule_messages(family, behind=False)
        self.current = wanted
        first_errno = 0
        for start in range(0, len(messages), _BATCH_SIZE):
            codes = self._request(messages[start : start + _BATCH_SIZE])
            first_errno = first_errno or next((code for code in codes if code and code not in _ALREADY_DONE), 0)
        if first_errno:
            raise OSError(first_errno, "the rules of a namespace cannot be set")

    def _request(self, messages: list[Message]) -> list[int]:
        """Send the requests and return the errno of each. Raises OSError if replies are missing."""
        pending = {}
        packed = []
        for index, (kind, flags, body) in enumerate(messages):
            self._sequence = self._sequence % 0xFFFFFFF + 1
            pending[self._sequence] = index
            packed.append(frames.pack(kind, flags, body, self._sequence))
        self._socket.send(b"".join(packed), socket.MSG_DONTWAIT)
        codes = [0] * len(messages)
        for _ in range(len(messages) + _MAX_STRAY_DATAGRAMS):
            if not pending:
                return codes
            for kind, sequence, body in frames.messages(self._socket.recv(65536, socket.MSG_DONTWAIT)):
                if kind == frames.ERROR and sequence in pending:
                    codes[pending.pop(sequence)] = frames.error_number(body)
        raise OSError(errno.EIO, "no answers among what was received")
