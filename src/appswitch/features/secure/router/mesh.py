"""Configures the WireGuard device of a secure cluster with a peer for each member, its routes and its firewall rules.

The members and their endpoints come from the ledger (features/secure/trust/ledger.py). A host's *session* is a random
id that changes when it recreates its device, which lets the other hosts detect the restart.

A route and an nftables table keep the tunnel's addresses off all other interfaces, and a routing rule keeps them out of
the tables of VPNs. The device's MTU is 80 bytes less than the interface's. A killed wireguard-go is restarted.

The routes and firewall rules are checked every second, and repaired.
"""

import asyncio
import os
import time
from collections.abc import Callable
from contextlib import suppress

from appswitch.cluster.router.membership import Membership
from appswitch.features.secure.router.identity import HostCredentials
from appswitch.features.secure.trust.certificates import CertifiedHost
from appswitch.linux.firewall import tunnel_rules
from appswitch.linux.network import addresses, routes, wireguard
from appswitch.linux.network.wireguard import TunnelError, WireGuardDevice, WireGuardPeer
from appswitch.model.secure import path_mtu, tunnel
from appswitch.table.cluster.records import Records
from appswitch.table.compiled import GATES

#: A restarted peer needs no reset if its last handshake is at most this many seconds old.
_MAX_HANDSHAKE_AGE = 1
_DEFAULT_MTU = 1500
#: Seconds between attempts to restore the route, while a foreign one takes precedence.
_REROUTE_INTERVAL = 10.0


class Mesh:
    """This host's side of the WireGuard mesh. `local` returns this host's address outside the tunnel.

    Methods raise TunnelError on failure. `repair` and `update_peers` must not run concurrently.
    """

    def __init__(
        self,
        identity: HostCredentials,
        device: WireGuardDevice,
        settings: Callable[[], Membership],
        local: Callable[[], str],
        records: Records,
    ) -> None:
        self._identity, self.device, self.settings = identity, device, settings
        self._local, self._records = local, records
        self._port = tunnel.port_beside(settings().gossip_port)
        previous = identity.ledger.endpoint(identity.host.key)
        self.session = previous.session if previous else os.urandom(8)
        #: The device's peers and their sessions, by public key. None means that they are unknown.
        self._peers: dict[bytes, tuple[WireGuardPeer, bytes]] | None = None
        #: The device's MTU. A route lowers it for each host whose path carries less.
        self.mtu = _DEFAULT_MTU - wireguard.OVERHEAD
        self._interface_mtu = _DEFAULT_MTU
        self._local_address = self._interface = ""  # where the tunnel's packets leave this host
        self._rules = ""  # those that were last loaded
        self._reroute_at: float | None = None  # set while a foreign route takes precedence
        self._lock = asyncio.Lock()
        self._peers_lock = asyncio.Lock()  # so that `reset_peer` cannot bring back a host that is being removed

    def is_intact(self) -> bool:
        """Return False if somebody has changed the device, its route or its rules."""
        address = self._identity.host.address
        is_routed = self._reroute_at is not None or self.device.is_routed(address)
        return self._lock.locked() or (is_routed and self.device.is_intact(address))

    async def repair(self) -> None:
        """Set up the device. If it had to be recreated, start a new session."""
        address, secret = self._identity.host.address, self._identity.tunnel_secret
        async with self._lock:
            self.mtu, rules = self._wanted_mtu(), self._wanted_rules()
            if await asyncio.to_thread(self.device.start, address, self.mtu, secret, self._port, rules):
                self.session, self._peers = os.urandom(8), None
            self._rules = rules
            self._check_route()

    async def adjust(self) -> None:
        """Follow the settings, the interface's MTU and the switch's ports."""
        async with self._lock:
            if (rules := self._wanted_rules()) != self._rules:
                await asyncio.to_thread(self.device.load_rules, rules)
                self._rules = rules
            self.mtu = self._wanted_mtu()
            with suppress(OSError):  # the device is gone, and will be repaired
                if wireguard.mtu_of(self.device.name) != self.mtu:
                    await asyncio.to_thread(self.device.set_mtu, self.mtu)
            if self._reroute_at is not None and time.monotonic() > self._reroute_at:
                await asyncio.to_thread(self.device.route, self._identity.host.address)
                self._check_route()

    def _check_route(self) -> None:
        is_routed = self.device.is_routed(self._identity.host.address)
        self._reroute_at = None if is_routed else time.monotonic() + _REROUTE_INTERVAL

    def _wanted_mtu(self) -> int:
        if self._local_address != (local := self._local()):
            with suppress(OSError):
                self._interface = next((item.interface for item in addresses.assigned() if item.address == local), "")
                self._local_address = local
        with suppress(OSError):  # without an address, keep the last MTU
            self._interface_mtu = wireguard.mtu_of(self._interface)
        limit = self.settings().tunnel_mtu or tunnel.MAX_MTU
        return max(tunnel.MIN_MTU, min(self._interface_mtu - wireguard.OVERHEAD, limit))

    def _wanted_rules(self) -> str:
        settings, own = self.settings(), None
        if (settings.tunnel_ports or tunnel.default_ports(settings.label)) != tunnel.ALL_PORTS:
            ranges = (tunnel_rules.ephemeral_ports(), *filter(None, [settings.port_range]))
            gates = sorted({int(value[0]) for host, _, value in self._records.of_kind(GATES) if not host})
            own = tunnel_rules.AdmittedPorts(settings.gossip_port, ranges, tuple(gates))
        network = str(self._identity.ledger.authority.network)
        return tunnel_rules.script(self.device.name, network, self._identity.host.address, self._port, own)

    def ceiling(self, endpoint: str) -> int:
        """Return the largest MTU that the device and the route to a host's outer address allow."""
        return path_mtu.ceiling(self.mtu, (routes.mtu_to(endpoint) or 1 << 16) - wireguard.OVERHEAD)

    def path_mtu(self, address: str) -> int:
        """Return the MTU that applies to a tunnel address."""
        return routes.mtu_to(address) or self.mtu

    async def set_path_mtu(self, address: str, mtu: int) -> bool:
        """Set the MTU for one tunnel address. Return False if that fails, as it does while the device is down."""
        limit = mtu if mtu < self.mtu else None
        try:
            await asyncio.to_thread(self.device.set_path_mtu, self._identity.host.address, address, limit)
        except TunnelError:
            return False
        return True

    async def update_peers(self) -> list[str]:
        """Configure the peers. Return the tunnel addresses of those that are new, moved or restarted.

        WireGuard refuses a handshake with an earlier timestamp than the peer's last. A peer that has restarted, perhaps
        with a wrong clock, is therefore removed and added again.
        """
        async with self._peers_lock:
            return await self._update_peers()

    async def _update_peers(self) -> list[str]:
        wanted = {host.tunnel_key: self._peer(host) for host in self._identity.peers}
        previous = self._peers
        if wanted == previous:
            return []
        changed = [peer for key, (peer, _) in wanted.items() if previous is None or previous.get(key) != wanted[key]]
        handshakes = await asyncio.to_thread(self.device.handshakes)
        restarted = []
        for key, (_, old_session) in (previous or {}).items():
            has_new_session = key in wanted and wanted[key][1] != old_session
            if has_new_session and time.time() - handshakes.get(key, 0) > _MAX_HANDSHAKE_AGE:
                restarted.append(key)
        await asyncio.to_thread(self.device.remove_peers, [*handshakes.keys() - wanted.keys(), *restarted])
        await asyncio.to_thread(self.device.add_peers, changed)
        self._peers = wanted
        return [] if previous is None else [peer.address for peer in changed if peer.endpoint]

    async def reset_peer(self, host: CertifiedHost) -> None:
        """Let the next packet to a member start a new handshake at once. Cancelling the caller does not stop this."""

        async def reset() -> None:
            async with self._peers_lock:
                await asyncio.to_thread(self.device.reset_peer, host.tunnel_key, host.address)

        await asyncio.shield(reset())

    def _peer(self, host: CertifiedHost) -> tuple[WireGuardPeer, bytes]:
        announced = self._identity.ledger.endpoint(host.key)
        endpoint = (announced.address, announced.port) if announced else None
        return WireGuardPeer(host.tunnel_key, host.address, endpoint), announced.session if announced else b""
