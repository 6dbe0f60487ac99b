"""Keeps a program's lookups inside its own VPN, if its routes lead to the resolvers that way.

The relay would ask those resolvers from the host's network. It asks them from the program's namespace instead, and
shares no cache. A resolver on loopback, or a gateway, passes a query on to servers that are unknown here. So while the
tunnel takes all outside addresses, only the host's other resolvers are asked, and without any the lookup fails.
"""

import errno
import os
import socket
from dataclasses import replace
from functools import partial

from appswitch.dns.forward import Forwarder, OnResponse, Stats, UpstreamAttempt, open_socket
from appswitch.dns.inquiries import Send
from appswitch.dns.resolv_conf import ResolvConf, Server
from appswitch.dns.upstream import Cache
from appswitch.launch.namespace_setup import DEVICE
from appswitch.linux.events.event_loop import EventLoop
from appswitch.linux.network.additions import AdditionsWatch
from appswitch.linux.network.route_lookup import RouteQuery
from appswitch.linux.sockets.sockopt import DNS_PORT
from appswitch.model.address import MAPPED, is_loopback, pack
from appswitch.model.routing import own_network
from appswitch.model.routing.own_network import Way
from appswitch.relay.program import RelayProgram

#: It stands for any outside server. No network has this dummy address of RFC 7600.
_ANY_SERVER: Server = socket.AF_INET, ("192.0.0.8", DNS_PORT)


class OwnTunnels:
    """A program's namespace is watched from its first forwarded query on."""

    def __init__(self, loop: EventLoop, stats: Stats, host_forwarder: Forwarder) -> None:
        self._loop = loop
        self._stats = stats
        self._host_forwarder = host_forwarder
        self._programs: dict[int, RelayProgram] = {}
        self._watches: dict[int, AdditionsWatch] = {}
        self._forwarders: dict[int, Forwarder] = {}

    def attach(self, program: RelayProgram) -> None:
        """Follow a program, unless it is another user's, who could stall the relay by a huge routing table."""
        if program.may_change_network and program.owner.uid in (0, os.geteuid()):
            self._programs[program.id] = program

    def forget(self, program_id: int) -> None:
        self._programs.pop(program_id, None)
        self._forwarders.pop(program_id, None)
        if (watch := self._watches.pop(program_id, None)) is not None:
            watch.close()

    def has_routes(self, program_id: int) -> bool:
        """Return whether the program has routes of its own. Raises OSError."""
        if (program := self._programs.get(program_id)) is None or program.diag is None:
            return False
        if program_id not in self._watches:
            try:
                watch = AdditionsWatch(program.diag.socket, DEVICE, is_container=program.container is not None)
            except PermissionError:  # the worker has logged that
                del self._programs[program_id]
                return False
            self._watches[program_id] = watch
        return bool(self._watches[program_id].current().routed)

    def divert(self, program_id: int, usual: ResolvConf, *, by_gateway: bool) -> tuple[Forwarder, ResolvConf] | None:
        """Return how a program that `has_routes` asks in place of `usual`, or None for as usual. Raises OSError."""
        is_diverted = partial(_is_diverted, self._watches[program_id])
        direct = [] if by_gateway else [server for server in usual.servers if not _is_on_loopback(server)]
        servers = list(filter(is_diverted, direct))
        if not servers:
            if (direct and len(direct) == len(usual.servers)) or not is_diverted(_ANY_SERVER):
                return None
            others = (server for server in self._host_forwarder.resolvers().servers if not _is_on_loopback(server))
            if not (servers := list(filter(is_diverted, others))):
                raise OSError(errno.ENETUNREACH, os.strerror(errno.ENETUNREACH))
        if program_id not in self._forwarders:
            attempt = partial(self._send_from_program, self._programs[program_id])
            forwarder = Forwarder(self._loop, self._stats, host=lambda: usual, attempt=attempt, cache=Cache(entries=0))
            self._forwarders[program_id] = forwarder
        return self._forwarders[program_id], replace(usual, servers=tuple(servers))

    def _send_from_program(self, program: RelayProgram, send: Send, on_response: OnResponse) -> UpstreamAttempt:
        with program.own_network():
            return open_socket(self._loop, send, on_response)


def _address_of(server: Server) -> bytes:
    _, (host, *_) = server
    return pack(host.partition("%")[0])


def _is_on_loopback(server: Server) -> bool:
    return is_loopback(_address_of(server))


def _is_diverted(watch: AdditionsWatch, server: Server) -> bool:
    """Return whether the program's routes lead to a server by one of its own devices, or refuse to lead there."""
    _, (_, port, *_) = server
    query, added = RouteQuery(_address_of(server).removeprefix(MAPPED), socket.IPPROTO_UDP, port), watch.current()
    if query.family not in added.routed:
        return False
    return own_network.choose(watch.route(query), added.devices, is_filtered=False) not in (Way.SWITCH, Way.ITSELF)
