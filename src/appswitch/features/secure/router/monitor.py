"""Probes the tunnel to each member of a secure cluster, fits its MTU to the path, and collects evidence if it fails.

The decisions are in model/secure/tunnel_health.py and model/secure/path_mtu.py, and the probes in probes.py.

Each second, a host probes the tunnels that are in doubt and, in turn, one that works and one that is down. It measures
a working tunnel's MTU again when a TCP connection in it stalls, when its route changes, or when another tunnel's MTU
has changed. Otherwise it measures one tunnel every 20 s, so a path that silently shrinks while it carries only UDP is
noticed later.
"""

import asyncio
import logging
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any

from appswitch.features.secure.router import probes, tls
from appswitch.features.secure.router.identity import HostCredentials
from appswitch.features.secure.router.mesh import Mesh
from appswitch.features.secure.trust.certificates import CertifiedHost
from appswitch.features.secure.trust.ledger import ENFORCED, HostEndpoint
from appswitch.linux.firewall import tunnel_rules
from appswitch.linux.network import routes
from appswitch.linux.network.wireguard import PeerTraffic, TunnelError, TunnelTimeout
from appswitch.linux.sockets import sock_diag
from appswitch.model.address import pack
from appswitch.model.secure import path_mtu, tunnel_health
from appswitch.model.secure.tunnel import MIN_MTU
from appswitch.model.secure.tunnel_health import (
    DOWN,
    TCP_PORT,
    UP,
    ProbeOutcome,
    TunnelEnd,
    TunnelEvidence,
    TunnelHealth,
)

log = logging.getLogger("appswitch.router")

#: The maximum duration of `TunnelMonitor.check`, in seconds.
CHECK_TIMEOUT = 7.0
#: Seconds for a connection to the TLS port, which allow for one lost SYN.
_CONNECT_TIMEOUT = 2.2
#: Seconds during which a host watches for WireGuard's packets from another, and between the packets that it causes.
_WATCH_TIME, _SEND_INTERVAL = 1.5, 0.25
#: Seconds for which a reading of WireGuard's counters is shared between tunnels.
_READING_LIFETIME = 0.5
#: Seconds after which an unanswered probe checks whether handshakes have crossed. It exceeds a usual round trip.
_HANDSHAKE_TIMEOUT = 1.0
_DISCARD_PORT = 9
#: Seconds between searches for stalled connections. With many sockets it grows, to stay within this share of a core.
_STALL_CHECK_INTERVAL = 2.0
_MAX_CPU_SHARE = 0.005
_NOT_PROBED = TunnelHealth()


class TunnelMonitor:
    """The state of this host's tunnels. `secret` returns the cluster's key, and `live_names` gossip's live members."""

    def __init__(
        self,
        identity: HostCredentials,
        mesh: Mesh,
        transport: tls.TlsTransport,
        secret: Callable[[], bytes],
        live_names: Callable[[], list[str]],
    ) -> None:
        self._identity, self._mesh, self._transport = identity, mesh, transport
        self._secret, self._live_names = secret, live_names
        self.server = probes.ProbeServer(identity.host.address)
        #: These are by tunnel address.
        self._health: dict[str, TunnelHealth] = {}
        self._mtus: dict[str, int] = {}
        self._measurements = path_mtu.MeasurementSchedule(time.monotonic())
        self._stall_check_at = 0.0
        self._running: dict[str, asyncio.Task[None]] = {}
        self._reading: tuple[float, asyncio.Future[dict[bytes, PeerTraffic] | None]] | None = None

    async def open(self) -> None:
        """Open the probe port. Without one, the others probe this host at its gossip port."""
        previous, port_range = self._endpoint(self._identity.host), self._mesh.settings().port_range
        try:
            await self.server.open(previous.probe_port if previous else 0, port_range or tunnel_rules.ephemeral_ports())
        except OSError as error:
            log.error("no port for the probes of the tunnel (%s): widen --port-range", error.strerror)

    async def begin(self, addresses: list[str]) -> None:
        """Probe the first tunnels. Call this just before gossip starts."""
        own = self._endpoint(self._identity.host)
        if own and ":" in own.address and self._identity.ledger.stage < ENFORCED:
            await self.server.stand_in(own.gossip_port)  # until trust is enforced, gossip listens only on IPv6
        self.probe_now(addresses)

    def failures(self) -> dict[str, str]:
        """Return the failures of the tunnels to live members, by name."""
        live = set(self._live_names())
        return {
            host.name: failure
            for host in self._identity.peers
            if (failure := self.health(host).failure) and host.name in live
        }

    def health(self, host: CertifiedHost) -> TunnelHealth:
        return self._health.get(host.address, _NOT_PROBED)

    def describe(self, host: CertifiedHost) -> dict[str, Any]:
        """Return the measured fields of `tunnel` in a row of `appswitch members`."""
        if host.address == self._identity.host.address:
            is_hung = any(health.failure == tunnel_health.HUNG for health in self._health.values())
            return {"state": DOWN if is_hung else UP, "fault": None, "mtu": self._mesh.mtu}
        health = self.health(host)
        return {"state": health.state, "fault": health.failure, "mtu": self._mtus.get(host.address)}

    async def tick(self) -> None:
        """Start the probes that are due, and forget former members. Call this once a second."""
        self._measurements.tick(time.monotonic())
        if time.monotonic() >= self._stall_check_at:
            self._measurements.request(await asyncio.to_thread(self._find_stalled, list(self._mtus)))
        peers, live = {host.address: host for host in self._identity.peers}, set(self._live_names())
        idle = {address: self.health(host) for address, host in peers.items() if address not in self._running}
        live_addresses = {address for address, host in peers.items() if host.name in live}
        for address in tunnel_health.due(idle, live_addresses, time.monotonic()):
            self._start(peers[address], is_routine=True)
        for address in self._health.keys() - peers.keys() - self._running.keys():
            del self._health[address]
            self._measurements.forget(address)
            if self._mtus.pop(address, self._mesh.mtu) < self._mesh.mtu:
                await self._mesh.set_path_mtu(address, self._mesh.mtu)

    def _find_stalled(self, addresses: list[str]) -> set[str]:
        """Return the tunnels in which a connection retransmits, as it does if the path's MTU has shrunk."""
        started = time.thread_time()
        by_packed = {pack(address): address for address in addresses}
        try:
            stalled = {by_packed[each.peer[0]] for each in sock_diag.tcp_stalled(by_packed)}
        except OSError:  # the sockets cannot be listed, so any tunnel may have such a connection
            stalled = set(addresses)
        pause = max(_STALL_CHECK_INTERVAL, (time.thread_time() - started) / _MAX_CPU_SHARE)
        self._stall_check_at = time.monotonic() + pause
        return stalled

    def probe_now(self, addresses: list[str], delay: float = 0.0) -> None:
        """Probe these tunnels afresh after `delay` seconds, which also starts their handshakes."""
        for host in self._identity.peers if addresses else ():
            if host.address in addresses:
                self._start(host, delay)

    def _start(self, host: CertifiedHost, delay: float = 0.0, *, is_routine: bool = False) -> None:
        def on_done(task: asyncio.Task[None]) -> None:
            if self._running.get(host.address) is task:
                del self._running[host.address]
            error = None if task.cancelled() else task.exception()
            if isinstance(error, OSError):
                log.warning("cannot probe the tunnel to %s: %s", host.name, error.strerror)
            elif error:
                log.error("error in the probe of %s; continuing", host.name, exc_info=error)

        if outdated := self._running.get(host.address):
            outdated.cancel()
        self._running[host.address] = task = asyncio.create_task(self._probe(host, delay, is_routine=is_routine))
        task.add_done_callback(on_done)

    async def check(self, host: CertifiedHost) -> tuple[bool, bool]:
        """Return whether data passes the tunnel right now, by TCP and by UDP."""
        by_tcp = by_udp = False
        with suppress(TimeoutError):
            async with asyncio.timeout(CHECK_TIMEOUT):
                if by_tcp := await self._test(host) == ProbeOutcome.ANSWERED:
                    port = endpoint.probe_port if (endpoint := self._endpoint(host)) else 0
                    by_udp = not port or bool(await probes.measure(host.address, port, [MIN_MTU]))
        return by_tcp, by_udp

    async def _probe(self, host: CertifiedHost, delay: float, *, is_routine: bool) -> None:
        """Test the tunnel and then the TLS port. Repeat that once if either has newly failed."""
        await asyncio.sleep(delay)
        is_blocked = False
        for _ in range(2):
            started, was_failing = time.monotonic(), self.health(host).is_failing
            observing = asyncio.create_task(self._observe(host)) if was_failing else None
            try:
                if (outcome := await self._test(host, is_routine=is_routine)) != ProbeOutcome.ANSWERED:
                    failure = tunnel_health.diagnose(replace(await observing, inside=outcome)) if observing else None
                    self._record(host, self.health(host).failed(failure, started, time.monotonic()))
                    if was_failing:
                        return
                    continue
            finally:
                if observing:
                    observing.cancel()
            self._record(host, self.health(host).passed(time.monotonic()))
            was_blocked, is_blocked = is_blocked, await self._is_tls_port_blocked(host)
            if not is_blocked or was_blocked or self.health(host).failure:
                self._record(host, replace(self.health(host), failure=TCP_PORT if is_blocked else None))
                return

    def _record(self, host: CertifiedHost, health: TunnelHealth) -> None:
        before, self._health[host.address] = self.health(host), health
        if health.failure and health.failure != before.failure:
            endpoint = self._endpoint(host)
            log.warning(
                "%s", tunnel_health.describe(health.failure, host.name, endpoint and endpoint.port, host.address)
            )
        elif before.failure and not health.failure:
            log.info("the %s %s is up again", "TLS port of" if before.state == UP else "tunnel to", host.name)

    def _endpoint(self, host: CertifiedHost) -> HostEndpoint | None:
        return self._identity.ledger.endpoint(host.key)

    # Testing a tunnel

    async def _test(self, host: CertifiedHost, *, is_routine: bool = False) -> ProbeOutcome:
        """Fit the tunnel's MTU to the path, and exchange a full-size request and answer with the other switch.

        The routine test of a working tunnel is only a keepalive, unless a measurement is due and fails. At the minimum
        MTU, the way back may carry even less, which a keepalive's tiny answer would not show.
        """
        if (endpoint := self._endpoint(host)) is None:
            return ProbeOutcome.TIMED_OUT
        exchange, size = partial(self._exchange, host, endpoint), self._mesh.mtu
        keepalive_suffices = is_routine and endpoint.probe_port and self._mesh.path_mtu(host.address) > MIN_MTU
        if self.health(host).is_working and keepalive_suffices:
            outcome = await probes.keepalive((host.address, endpoint.probe_port))
            is_due = self._measurements.is_due(host.address, *self._sizes(host, endpoint))
            if outcome == ProbeOutcome.ANSWERED and is_due and not await self._fit_mtu(host, endpoint):
                outcome = await exchange(size)
        elif self.health(host).is_working:
            _, outcome = await asyncio.gather(self._fit_mtu(host, endpoint), exchange(size))
        elif (outcome := await self._first_exchange(host, endpoint)) == ProbeOutcome.ANSWERED:
            is_measured = await self._fit_mtu(host, endpoint)
            if (outcome := await exchange(size)) == ProbeOutcome.SILENT:
                outcome = ProbeOutcome.STALLED
                if not is_measured:
                    current, limit = self._mesh.path_mtu(host.address), self._mesh.ceiling(endpoint.address)
                    await self._set_mtu(host, path_mtu.next_to_try(current, limit))
        gossips_inside = self._identity.ledger.stage == ENFORCED and host.name in self._live_names()
        if outcome == ProbeOutcome.ANSWERED and endpoint.probe_port and not gossips_inside:
            return await probes.exchange((host.address, endpoint.gossip_port))
        return outcome

    async def _first_exchange(self, host: CertifiedHost, endpoint: HostEndpoint) -> ProbeOutcome:
        """Exchange a tiny request and answer through a tunnel that may need a handshake first."""
        retrying = asyncio.create_task(self._retry_crossed_handshake(host, endpoint))
        try:
            return await self._exchange(host, endpoint, 1)
        finally:
            retrying.cancel()

    async def _retry_crossed_handshake(self, host: CertifiedHost, endpoint: HostEndpoint) -> None:
        """Start a new handshake if two have crossed. Of the two hosts, only the one with the lower key does so.

        WireGuard would wait for 5 s. Both hosts' probes would then start handshakes at the same time again.
        """
        if self._identity.host.tunnel_key > host.tunnel_key:
            return
        await asyncio.sleep(_HANDSHAKE_TIMEOUT)
        traffic = (await self._read_traffic() or {}).get(host.tunnel_key)
        if traffic and tunnel_health.is_handshake_incomplete(traffic.received, time.time() - traffic.handshake):
            with suppress(TunnelError, OSError):  # the probe reports what remains wrong
                await self._mesh.reset_peer(host)
                probes.send_datagram(host.address, endpoint.probe_port or _DISCARD_PORT)

    async def _exchange(self, host: CertifiedHost, endpoint: HostEndpoint, size: int) -> ProbeOutcome:
        if endpoint.probe_port:
            request = probes.padded_request(size)
            return await probes.exchange((host.address, endpoint.probe_port), request, len(request))
        ping = probes.padded_ping(size, host.name, self._mesh.settings().label, self._secret())
        return await probes.exchange((host.address, endpoint.gossip_port), ping, 1)

    async def _fit_mtu(self, host: CertifiedHost, endpoint: HostEndpoint) -> bool:
        """Set the tunnel's MTU to that of the path. Return whether it could be measured."""
        mesh, measure = self._mesh, partial(probes.measure, host.address, endpoint.probe_port)
        current = mesh.path_mtu(host.address)
        measured = await path_mtu.search(measure, current, mesh.ceiling(endpoint.address))
        # The probes may have caused ICMP errors, after which the kernel sends fragments and knows a lower limit.
        await self._set_mtu(host, min(measured or current, mesh.ceiling(endpoint.address)))
        if measured is not None:
            self._measurements.record(host.address, *self._sizes(host, endpoint))
        return measured is not None

    def _sizes(self, host: CertifiedHost, endpoint: HostEndpoint) -> tuple[int, int]:
        """Return the MTU that applies to a tunnel now, and its ceiling."""
        return self._mesh.path_mtu(host.address), self._mesh.ceiling(endpoint.address)

    async def _set_mtu(self, host: CertifiedHost, mtu: int) -> None:
        if mtu != self._mesh.path_mtu(host.address) and not await self._mesh.set_path_mtu(host.address, mtu):
            return
        if mtu != self._mtus.get(host.address, self._mesh.mtu):
            log.info("the tunnel to %s has an MTU of %d now", host.name, mtu)
        self._mtus[host.address] = mtu

    async def _is_tls_port_blocked(self, host: CertifiedHost) -> bool:
        """Return whether the host's TLS port is unreachable, unless it is behind a NAT and must connect by itself."""
        if (endpoint := self._endpoint(host)) is None:
            return False
        if await probes.exchange((endpoint.address, endpoint.port), timeout=_CONNECT_TIMEOUT) == ProbeOutcome.ANSWERED:
            return False
        traffic = (await self._read_traffic() or {}).get(host.tunnel_key)
        return traffic is not None and traffic.source == endpoint.address

    # Collecting evidence

    async def _observe(self, host: CertifiedHost) -> TunnelEvidence:
        """Observe both ends of a tunnel at the same time. The caller fills in `inside`."""
        here = asyncio.create_task(self.observe_end(host))
        outside, there = ProbeOutcome.TIMED_OUT, TunnelEnd()
        try:
            async with asyncio.timeout(probes.TIMEOUT), self._transport.connect(host) as link:
                outside = ProbeOutcome.ANSWERED
                here.cancel()
                here = asyncio.create_task(self.observe_end(host))
                report = await link.ask({"op": "tunnel"})
                there = TunnelEnd(**{name: report.get(name) is not False for name in vars(there)})
        except ConnectionRefusedError:
            outside = ProbeOutcome.REFUSED
        except tls.ERRORS:
            pass
        own_end = await here
        return TunnelEvidence(ProbeOutcome.TIMED_OUT, outside, own_end, there, host.name in self._live_names())

    async def observe_end(self, host: CertifiedHost) -> TunnelEnd:
        """Send packets to a host for a moment, and describe this host's end of the tunnel."""
        if routes.interface_to(host.address) != self._mesh.device.name:
            return TunnelEnd(is_routed=False)
        endpoint, may_send = self._endpoint(host), True
        if (before := await self._read_traffic()) is None:
            return TunnelEnd(responds=False)
        for _ in range(round(_WATCH_TIME / _SEND_INTERVAL)):
            may_send = probes.send_datagram(host.address, (endpoint and endpoint.probe_port) or _DISCARD_PORT)
            await asyncio.sleep(_SEND_INTERVAL)
        if (after := await self._read_traffic()) is None:
            return TunnelEnd(responds=False)
        return TunnelEnd(may_send=may_send, receives=before.get(host.tunnel_key) != after.get(host.tunnel_key))

    async def _read_traffic(self) -> dict[bytes, PeerTraffic] | None:
        """Return what WireGuard has received, by public key, or None if it hangs."""

        def read() -> dict[bytes, PeerTraffic] | None:
            try:
                return self._mesh.device.traffic()
            except TunnelError as error:
                return None if isinstance(error, TunnelTimeout) else {}

        now = time.monotonic()
        if self._reading is None or (self._reading[1].done() and now - self._reading[0] > _READING_LIFETIME):
            self._reading = now, asyncio.get_running_loop().run_in_executor(None, read)
        return await asyncio.shield(self._reading[1])
