"""Who is asked for a name that is not in the table: the host's resolvers, a gateway's, or a container's."""

from __future__ import annotations

from functools import partial

from appswitch.dns import resolv_conf
from appswitch.dns.forward import Answer, Attempt, Forwarder, Heard, Poller, Stats, by_socket
from appswitch.dns.inquiries import Send
from appswitch.relay.egress_gateways import DatagramGateways
from appswitch.relay.program import Program


class Resolvers:
    """A container asks its engine's servers from its engine's network, so the engine's rules hold for DNS too."""

    def __init__(self, poller: Poller, stats: Stats, of_host: Forwarder, gateways: DatagramGateways | None) -> None:
        """`gateways`: asked for programs that go out by them."""
        self._gateways = gateways
        if gateways is not None:
            self._of_gateways = Forwarder(poller, stats, host=lambda: gateways.resolvers, attempt=gateways.ask)
        self._poller, self._stats, self._of_host = poller, stats, of_host
        self._of_container: dict[int, Forwarder] = {}
        #: Those that may have questions in flight.
        self._busy: set[Forwarder] = set()

    def submit(self, query: bytes, number: int, program: Program | None, over_tcp: bool, deliver: Answer) -> None:
        """As `Forwarder.submit`, for the program of this number."""
        forwarder = self._of_host if program is None else self._of(program)
        self._busy.add(forwarder)
        forwarder.submit(query, number, over_tcp, deliver)

    def _of(self, program: Program) -> Forwarder:
        if program.by_gateway and self._gateways is not None and self._gateways.any:
            return self._of_gateways
        if program.container is None or not program.container.resolvers:  # none: started before an upgrade
            return self._of_host
        if program.id not in self._of_container:
            servers = resolv_conf.parse("".join(f"nameserver {server}\n" for server in program.container.resolvers))
            self._of_container[program.id] = Forwarder(
                self._poller, self._stats, host=lambda: servers, attempt=partial(self._from_engine, program)
            )
        return self._of_container[program.id]

    def _from_engine(self, program: Program, send: Send, heard: Heard) -> Attempt:
        with program.outer_network():
            return by_socket(self._poller, send, heard)

    def forget(self, number: int) -> None:
        """The program has ended."""
        self._of_container.pop(number, None)
        for forwarder in self._busy:
            forwarder.forget(number)

    def timeout(self) -> float | None:
        """Seconds until `expire` must be called; None when nothing is in flight."""
        left = {forwarder: seconds for forwarder in self._busy if (seconds := forwarder.timeout()) is not None}
        self._busy = set(left)
        return min(left.values(), default=None)

    def expire(self) -> None:
        for forwarder in list(self._busy):
            forwarder.expire()

    def close(self) -> None:
        for forwarder in self._busy:
            forwarder.close()
