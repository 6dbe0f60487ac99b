"""Chooses the upstream for a DNS name that is not in the table: the host's resolvers, a gateway, or a container's.

A container's queries are sent from the network of its engine (Docker, Podman), so that its firewall applies to DNS too.

A query goes to up to three resolvers, with the retries and timeouts that the `options` in the host's resolv.conf set.
If the host's programs use systemd-resolved, so does the switch.
"""

from collections.abc import Callable
from dataclasses import replace
from functools import lru_cache, partial

from appswitch.dns import message as dns
from appswitch.dns import resolv_conf
from appswitch.dns.forward import Forwarder, OnAnswer, OnResponse, Stats, UpstreamAttempt, open_socket
from appswitch.dns.inquiries import Send
from appswitch.dns.upstream import Cache
from appswitch.linux import features
from appswitch.linux.events.event_loop import EventLoop
from appswitch.model.address import unpack
from appswitch.model.containers.container import DOCKER_BRIDGE, DOCKER_DNS, Container
from appswitch.model.routing.results import Deny
from appswitch.relay.dns.own_tunnels import OwnTunnels
from appswitch.relay.egress.gateways import DatagramGateways
from appswitch.relay.program import RelayProgram

#: How many of the host's resolvers have a cache of their own. Beyond that, the one that was used longest ago loses it.
_MAX_CHOSEN_RESOLVERS = 8


class Resolvers:
    def __init__(
        self,
        loop: EventLoop,
        stats: Stats,
        host_forwarder: Forwarder,
        gateways: DatagramGateways | None,
        chosen_server: Callable[[RelayProgram, bytes, bool], bytes | Deny | None],
        is_chosen: Callable[[Container | None, bytes], bool] = lambda container, server: False,
    ) -> None:
        """`gateways` resolves for the programs that use egress gateways. `chosen_server` is a container's choice.

        `is_chosen` says whether another program has addressed one of the host's resolvers, which then answers alone.
        """
        self._is_chosen = is_chosen
        self._forwarder_to = lru_cache(_MAX_CHOSEN_RESOLVERS)(host_forwarder.for_server)
        self._gateways = gateways
        self._chosen_server = chosen_server
        if gateways is not None:
            self._gateway_forwarder = Forwarder(loop, stats, host=lambda: gateways.resolvers, attempt=gateways.ask)
        self._loop = loop
        self._stats = stats
        self._host_forwarder = host_forwarder
        self.own_tunnels = OwnTunnels(loop, stats, host_forwarder)
        self._container_forwarders: dict[int, tuple[list[str], Forwarder]] = {}
        #: The forwarders that may have queries in flight. A forwarder's length is their number.
        self._busy: set[Forwarder] = set()

    def submit(
        self,
        query: bytes,
        program_id: int,
        program: RelayProgram | None,
        over_tcp: bool,
        deliver: OnAnswer,
        server: bytes | None,
    ) -> None:
        """Forward a program's query, like `Forwarder.submit`. `server` is the address that the program queried."""
        chosen = None if program is None or server is None else self._chosen_server(program, server, over_tcp)
        if isinstance(chosen, Deny):
            deliver(dns.error(query, dns.REFUSED))
        elif chosen is None and program and program.by_gateway and self._gateways and self._gateways.are_cut_off:
            deliver(dns.error(query, dns.SERVFAIL))
        elif chosen is None or program is None:
            self._submit(self._default_forwarder(program, server), query, program_id, over_tcp, deliver)
        else:
            servers = replace(resolv_conf.parse(f"nameserver {unpack(chosen)}"), over_tcp=over_tcp, any_size=True)
            if self._uses_gateways(program):
                deliver = partial(self._fall_back_to_gateways, query, program_id, over_tcp, deliver)
            self._submit(self._engine_forwarder(program), query, program_id, over_tcp, deliver, servers)

    def submit_to_host(self, query: bytes, program: RelayProgram, over_tcp: bool, deliver: OnAnswer) -> None:
        """Forward a container's query as any other program's: to the host's resolvers or the gateways'."""
        if program.by_gateway and self._gateways and self._gateways.are_cut_off:
            deliver(dns.error(query, dns.SERVFAIL))
        else:
            forwarder = self._gateway_forwarder if self._uses_gateways(program) else self._host_forwarder
            self._submit(forwarder, query, program.id, over_tcp, deliver)

    def unchanged_until(self, query: bytes, program: RelayProgram, server: bytes | None, now: float) -> float:
        """Return until when a program outside containers gets the same records from the cache as now, or 0."""
        if program.by_gateway and features.left_out(features.DNS_REPEATS):
            return 0.0
        return self._default_forwarder(program, server).unchanged_until(query, now)

    def watch_gateways(self, on_change: Callable[[], None]) -> None:
        """Call `on_change` when the relay learns of other gateways, which is later than the table has them."""
        if self._gateways is not None:
            self._gateways.on_reload = on_change

    def _submit(
        self,
        forwarder: Forwarder,
        query: bytes,
        program_id: int,
        over_tcp: bool,
        deliver: OnAnswer,
        servers: resolv_conf.ResolvConf | None = None,
    ) -> None:
        try:
            if self.own_tunnels.has_routes(program_id):
                by_gateway = self._gateways is not None and forwarder is self._gateway_forwarder
                diverted = self.own_tunnels.divert(program_id, servers or forwarder.resolvers(), by_gateway=by_gateway)
                forwarder, servers = diverted or (forwarder, servers)
        except OSError:  # the program's routes are unknown, or leave it no resolver
            deliver(dns.error(query, dns.SERVFAIL))
            return
        self._busy = {*filter(len, self._busy), forwarder}
        forwarder.submit(query, program_id, over_tcp, deliver, servers)

    def _fall_back_to_gateways(
        self, query: bytes, program_id: int, over_tcp: bool, deliver: OnAnswer, answer: bytes
    ) -> None:
        """Deliver the engine's answer, or ask the gateways if it is an error: only they may know outside names."""
        if dns.rcode(answer) == dns.NOERROR:
            deliver(answer)
        else:
            self._submit(self._gateway_forwarder, query, program_id, over_tcp, deliver)

    def _uses_gateways(self, program: RelayProgram) -> bool:
        return program.by_gateway and self._gateways is not None and self._gateways.available

    def _default_forwarder(self, program: RelayProgram | None, server: bytes | None) -> Forwarder:
        if program is not None and self._uses_gateways(program):
            return self._gateway_forwarder
        if server and program and program.identity and program.container is None and self._is_chosen(None, server):
            return self._forwarder_to(unpack(server))
        if program is None or program.container is None or not program.container.resolvers:
            return self._host_forwarder  # also for a container whose engine has given it no resolvers
        return self._engine_forwarder(program)

    def _engine_forwarder(self, program: RelayProgram) -> Forwarder:
        """Return the forwarder to a container's own resolvers, creating it anew if they have changed."""
        assert program.container is not None
        resolvers = list(program.container.resolvers)
        networks = {each.network for each in (*program.container.attachments, *program.attachments)}
        # After `docker network connect`, Docker gives a container on its default bridge the embedded resolver.
        if DOCKER_BRIDGE in networks and len(networks) > 1 and DOCKER_DNS not in resolvers:
            resolvers.insert(0, DOCKER_DNS)
        old_resolvers, forwarder = self._container_forwarders.get(program.id, (None, None))
        if forwarder is None or old_resolvers != resolvers:
            servers = resolv_conf.parse("".join(f"nameserver {server}\n" for server in resolvers))
            # Docker's answers claim to be valid for ten minutes, but change whenever a container starts.
            cache = Cache(entries=0) if program.has_engine_names or DOCKER_DNS in resolvers else None
            attempt = partial(self._send_from_engine, program)
            forwarder = Forwarder(self._loop, self._stats, host=lambda: servers, attempt=attempt, cache=cache)
            self._container_forwarders[program.id] = resolvers, forwarder
        return forwarder

    def _send_from_engine(self, program: RelayProgram, send: Send, on_answer: OnResponse) -> UpstreamAttempt:
        return program.open_outside(partial(open_socket, self._loop, send, on_answer))

    def forget(self, program_id: int) -> None:
        self._container_forwarders.pop(program_id, None)
        self.own_tunnels.forget(program_id)
        for forwarder in self._busy:
            forwarder.forget(program_id)
        self._busy = set(filter(len, self._busy))

    def close(self) -> None:
        for forwarder in self._busy:
            forwarder.close()
