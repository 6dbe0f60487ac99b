"""Follows what a program adds to its own network namespace: devices, routes, routing rules and firewall rules.

The kernel reports each change, so a namespace that stays as the switch has made it is never read. It does not report
those of iptables-legacy, and IPsec policies are noticed only together with a device or a route.
"""

import errno
import json
import os
import select
import socket
from contextlib import ExitStack, suppress
from typing import NamedTuple

from appswitch.linux.firewall import nftables, tcp_rules
from appswitch.linux.isolation import other_namespace
from appswitch.linux.network import links, netlink, route_lookup, rules, traffic_rules
from appswitch.linux.network import netlink_frames as frames
from appswitch.linux.network.netlink import RT_TABLE_LOCAL, RT_TABLE_MAIN, RTMSG
from appswitch.linux.network.route_lookup import FoundRoute, RouteQuery
from appswitch.linux.process.child import ChildResult

#: The groups of rtnetlink for devices, and for the routes and the routing rules of IPv4 and IPv6.
_GROUPS = sum(1 << group - 1 for group in (1, 7, 8, 11, 19))
#: At most this many reports are taken at once, because a program may cause them without end. The rest wait.
_MAX_REPORTS = 1024
_FAMILIES = (socket.AF_INET, socket.AF_INET6)
#: The device that `relay/offload/hub.py` adds to a running program.
_OFFLOAD_DEVICE = "as1"
#: The kinds of the devices that imitate those of a container's engine (`launch/engine_devices.py`).
_IMITATION_KINDS = ("veth", "macvlan")
_RTM_GETRULE = 34
_TO_TABLE = 1
_RT_TABLE_DEFAULT = 253
_USUAL_TABLES = (rules.TABLE, RT_TABLE_LOCAL, RT_TABLE_MAIN, _RT_TABLE_DEFAULT)
_NETLINK_XFRM, _XFRM_MSG_GETPOLICY = 6, 21


class Additions(NamedTuple):
    """What a program has added. A container's routes and firewall rules are left out, because they are copied."""

    #: The indexes of its own devices that are up. Tunnel modules put idle devices into each namespace.
    devices: frozenset[int] = frozenset()
    #: The address families in which a destination may have another route than the switch's.
    routed: frozenset[int] = frozenset()
    #: The firewall's chains that may act on TCP. With an IPsec policy, they act on all of it.
    chains: tuple[tcp_rules.Chain, ...] = ()

    @property
    def filtered(self) -> frozenset[int]:
        """The address families of the `chains`."""
        return frozenset(chain.family for chain in self.chains)


NOTHING_ADDED = Additions()


class AdditionsWatch:
    """Follows the namespace of the socket `beside`, which the caller owns. `device` is the switch's device there."""

    def __init__(self, beside: socket.socket, device: str, *, is_container: bool) -> None:
        """Raises OSError, which is a PermissionError if this process may not enter the namespace."""
        self._beside = beside
        self._device = device
        self._is_container = is_container
        #: These become readable at a change.
        self.fds = other_namespace.call_beside(beside.fileno(), self._subscribe).fds
        self._poll = select.poll()
        for fd in self.fds:
            self._poll.register(fd, select.POLLIN)
        #: None if the namespace must be read again.
        self.known: Additions | None = None
        self._route_socket: socket.socket | None = None

    def close(self) -> None:
        for fd in self.fds:
            os.close(fd)
        if self._route_socket is not None:
            self._route_socket.close()

    def take_reports(self) -> None:
        """Empty the `fds`, and forget what is `known` if they have reported a change."""
        for fd, _events in self._poll.poll(0):
            for _ in range(_MAX_REPORTS):
                if not _has_reported(fd):
                    break
                self.known = None

    def current(self) -> Additions:
        """Return the additions, including those of a moment ago. Raises OSError."""
        self.take_reports()
        if self.known is None:
            read = other_namespace.call_beside(self._beside.fileno(), self._read)
            devices, routed, chains = json.loads(read.data)
            self.known = Additions(frozenset(devices), frozenset(routed), tuple(map(tcp_rules.Chain.from_json, chains)))
        return self.known

    def route(self, query: RouteQuery) -> FoundRoute:
        """Return the route that a packet takes in the namespace. Raises OSError."""
        if self._route_socket is None:
            self._route_socket = other_namespace.socket_beside(
                self._beside.fileno(), socket.AF_NETLINK, socket.SOCK_RAW, socket.NETLINK_ROUTE
            )
        return route_lookup.find(self._route_socket, query)

    # These run inside the namespace.

    def _subscribe(self) -> ChildResult:
        with ExitStack() as stack:
            sockets = [stack.enter_context(socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_NONBLOCK))]
            sockets[0].bind((0, _GROUPS))
            try:
                if not self._is_container:
                    sockets.append(nftables.watch())
            except OSError as error:
                if error.errno != errno.EPROTONOSUPPORT:  # such a kernel has no nftables
                    raise
            return ChildResult(fds=[sock.detach() for sock in sockets])

    def _read(self) -> ChildResult:
        devices = self._added_devices()
        routed = set(_FAMILIES) if devices else _families_with_rules()
        chains: list[tcp_rules.Chain] = []
        if not self._is_container:
            routed |= traffic_rules.rerouted_families()
            chains = tcp_rules.acting_chains()
        if socket.AF_INET in routed and _has_ipsec_policies():
            chains = tcp_rules.dropping_all()
        return ChildResult(json.dumps([devices, list(routed), chains]).encode())

    def _added_devices(self) -> list[int]:
        switchs = 0
        with suppress(OSError):  # the program has removed it
            switchs = socket.if_nametoindex(self._device)
        return [
            device.ifindex
            for device in links.all_devices()
            if device.is_up and device.ifindex != switchs and device.name != _OFFLOAD_DEVICE
            if not (self._is_container and device.kind in _IMITATION_KINDS)
        ]


def _has_reported(fd: int) -> bool:
    """Discard one report, and return whether there was one, or whether some were lost."""
    try:
        os.read(fd, 1)
    except BlockingIOError:
        return False
    except OSError as error:
        if error.errno != errno.ENOBUFS:
            raise
    return True


def _families_with_rules() -> set[int]:
    """Return the address families that have a routing rule which is neither the kernel's nor the relay's."""
    families = set()
    for body in netlink.query(_RTM_GETRULE, frames.DUMP, bytes(RTMSG.size)):
        family, _, _, _, table, _, _, action, _ = RTMSG.unpack_from(body)
        if family in _FAMILIES and (action != _TO_TABLE or table not in _USUAL_TABLES):
            families.add(family)
    return families


def _has_ipsec_policies() -> bool:
    try:
        return any(netlink.query(_XFRM_MSG_GETPOLICY, frames.DUMP, b"", _NETLINK_XFRM))
    except OSError as error:
        if error.errno != errno.EPROTONOSUPPORT:  # such a kernel has no IPsec
            raise
    return False
