"""Who is asked for a name that is not in the table: the host's resolvers, a gateway's, or a container's."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial

from appswitch.dns import message as dns
from appswitch.dns import resolv_conf
from appswitch.dns.cache import Cache
from appswitch.dns.forward import Answer, Attempt, Forwarder, Heard, Stats, by_socket
from appswitch.dns.inquiries import Send
from appswitch.linux.event_loop import EventLoop
from appswitch.model.address import unpack
from appswitch.model.containers.container import DOCKER_BRIDGE, DOCKER_DNS
from appswitch.model.routing.decision import Deny
from appswitch.model.service import TCP, UDP
from appswitch.relay.egress_gateways import DatagramGateways
from appswitch.relay.program import Program

PORT = 53


class Resolvers:
    """A container asks its engine's servers from its engine's network, so the engine's rules hold for DNS too."""

    def __init__(
        self,
        loop: EventLoop,
        stats: Stats,
        of_host: Forwarder,
        gateways: DatagramGateways | None,
        route: Callable[[Program, bytes, int, int], bytes | Deny | None] | None = None,
    ) -> None:
        """`gateways`: asked for programs that go out by them. `route`: see `Neighbours.route`."""
        self._gateways, self._route = gateways, route
        if gateways is not None:
            self._of_gateways = Forwarder(loop, stats, host=lambda: gateways.resolvers, attempt=gateways.ask)
        self._loop, self._stats, self._of_host = loop, stats, of_host
        self._of_container: dict[int, tuple[list[str], Forwarder]] = {}
        #: Those that may have questions in flight.
        self._busy: set[Forwarder] = set()

    def submit(
        self,
        query: bytes,
        number: int,
        program: Program | None,
        over_tcp: bool,
        deliver: Answer,
        server: bytes | None = None,
    ) -> None:
        """As `Forwarder.submit`, for the program of this number. `server`: the address that it asked."""
        addressed = self._addressed(program, server, over_tcp)
        if isinstance(addressed, Deny):
            deliver(dns.error(query, dns.REFUSED))
        elif addressed is None or program is None:
            self._submit(self._of(program), query, number, over_tcp, deliver)
        else:
            servers = replace(resolv_conf.parse(f"nameserver {unpack(addressed)}"), over_tcp=over_tcp)
            if self._uses_gateways(program):
                deliver = partial(self._or_gateways, query, number, over_tcp, deliver)
            self._submit(self._of_engine(program), query, number, over_tcp, deliver, servers)

    def _submit(
        self,
        forwarder: Forwarder,
        query: bytes,
        number: int,
        over_tcp: bool,
        deliver: Answer,
        servers: resolv_conf.ResolvConf | None = None,
    ) -> None:
        self._busy = {*filter(len, self._busy), forwarder}
        forwarder.submit(query, number, over_tcp, deliver, servers)

    def _or_gateways(self, query: bytes, number: int, over_tcp: bool, deliver: Answer, answer: bytes) -> None:
        """The engine knows the container's neighbours, but only the gateways may know the outside."""
        if answer[3] & 15 == dns.NOERROR:
            deliver(answer)
        else:
            self._submit(self._of_gateways, query, number, over_tcp, deliver)

    def _addressed(self, program: Program | None, server: bytes | None, over_tcp: bool) -> bytes | Deny | None:
        """The server that a container with its engine's resolv.conf has chosen. None: use the program's usual ones."""
        if program is None or program.container is None or not program.engine_first or server is None:
            return None
        if unpack(server) in program.container.resolvers:
            return server
        found = self._route(program, server, PORT, TCP if over_tcp else UDP) if self._route else None
        # As for every other program, a server outside that it may not reach is replaced by the usual ones.
        return None if isinstance(found, Deny) and found.outside else found

    def _uses_gateways(self, program: Program) -> bool:
        return program.by_gateway and self._gateways is not None and self._gateways.any

    def _of(self, program: Program | None) -> Forwarder:
        if program is not None and self._uses_gateways(program):
            return self._of_gateways
        if program is None or program.container is None or not program.container.resolvers:
            return self._of_host  # a container has no resolvers if it was started before an upgrade
        return self._of_engine(program)

    def _of_engine(self, program: Program) -> Forwarder:
        assert program.container is not None
        resolvers = list(program.container.resolvers)
        networks = {each.network for each in (*program.container.attachments, *program.attachments)}
        # After `docker network connect`, Docker gives a container of its default bridge its own resolver.
        if DOCKER_BRIDGE in networks and len(networks) > 1 and DOCKER_DNS not in resolvers:
            resolvers.insert(0, DOCKER_DNS)
        known = self._of_container.get(program.id)
        if known is None or known[0] != resolvers:
            servers = resolv_conf.parse("".join(f"nameserver {server}\n" for server in resolvers))
            # Docker's answers claim to be valid for ten minutes, but change whenever a container starts.
            cache = Cache(entries=0) if program.engine_first or DOCKER_DNS in resolvers else None
            attempt = partial(self._from_engine, program)
            forwarder = Forwarder(self._loop, self._stats, host=lambda: servers, attempt=attempt, cache=cache)
            known = self._of_container[program.id] = resolvers, forwarder
        return known[1]

    def _from_engine(self, program: Program, send: Send, heard: Heard) -> Attempt:
        with program.outer_network():
            return by_socket(self._loop, send, heard)

    def forget(self, number: int) -> None:
        """The program has ended."""
        self._of_container.pop(number, None)
        for forwarder in self._busy:
            forwarder.forget(number)
        self._busy = set(filter(len, self._busy))

    def close(self) -> None:
        for forwarder in self._busy:
            forwarder.close()
