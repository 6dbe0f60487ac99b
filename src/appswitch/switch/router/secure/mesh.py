"""Keeps the WireGuard device and its peers as the ledger has them, and finds out which tunnels work."""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Callable
from contextlib import suppress

from appswitch.linux import addresses, wireguard
from appswitch.linux.wireguard import WireGuardDevice, WireGuardPeer
from appswitch.switch.router.secure.identity import Identity
from appswitch.trust.certificates import Host

UP, DOWN, UNKNOWN = "up", "down", "unknown"
#: Seconds. WireGuard repeats a lost handshake after 5 s.
PROBE_TIMEOUT = 7.0
#: Seconds within which a handshake shows that a restarted peer needs no reset.
_FRESH_HANDSHAKE = 1
_DEFAULT_MTU, _MIN_MTU = 1500, 576
_DISCARD_PORT = 9


class Mesh:
    """`local`: this host's address outside the tunnel. Methods raise TunnelError, and must not overlap."""

    def __init__(self, identity: Identity, device: WireGuardDevice, port: int, local: Callable[[], str]) -> None:
        self._identity, self.device, self._port, self._local = identity, device, port, local
        before = identity.ledger.endpoint(identity.host.key)
        self.session = before.session if before else os.urandom(8)
        #: What the device has, with each peer's session. None: it must be read.
        self._peers: dict[bytes, tuple[WireGuardPeer, bytes]] | None = None
        self._mtu = _DEFAULT_MTU - wireguard.OVERHEAD
        self._interface = ("", "")
        #: By tunnel address: the result of the last probe.
        self.states: dict[str, str] = {}
        self._probed: dict[str, float] = {}

    def is_intact(self) -> bool:
        if self._interface[0] != (local := self._local()):
            with suppress(OSError):
                self._interface = (
                    local,
                    next((one.interface for one in addresses.assigned() if one.address == local), ""),
                )
        with suppress(OSError):  # without an address, it stays as it is
            self._mtu = max(_MIN_MTU, min(wireguard.mtu_of(self._interface[1]), 65535) - wireguard.OVERHEAD)
        return self.device.is_intact(self._identity.host.address, self._mtu)

    async def repair(self) -> None:
        self.is_intact()
        identity = self._identity
        if await asyncio.to_thread(
            self.device.start, identity.host.address, self._mtu, identity.tunnel_secret, self._port
        ):
            self.session, self._peers, self.states = os.urandom(8), None, {}

    async def update_peers(self) -> list[str]:
        """Returns the addresses of the peers that have come, moved or restarted since the last call.

        WireGuard refuses a handshake with an earlier timestamp than the peer's last. So a peer that has restarted,
        perhaps with a wrong clock, is removed and added again.
        """
        wanted = {host.tunnel_key: self._peer(host) for host in self._identity.peers}
        before = self._peers
        if wanted == before:
            return []
        changed = [peer for key, (peer, _) in wanted.items() if before is None or before.get(key) != wanted[key]]
        handshakes = await asyncio.to_thread(self.device.handshakes)
        restarted = [
            key
            for key, (_, session) in (before or {}).items()
            if key in wanted and wanted[key][1] != session and time.time() - handshakes.get(key, 0) > _FRESH_HANDSHAKE
        ]
        await asyncio.to_thread(self.device.remove_peers, [*handshakes.keys() - wanted.keys(), *restarted])
        await asyncio.to_thread(self.device.add_peers, changed)
        self._peers = wanted
        return [] if before is None else [peer.address for peer in changed if peer.endpoint]

    def _peer(self, host: Host) -> tuple[WireGuardPeer, bytes]:
        place = self._identity.ledger.endpoint(host.key)
        endpoint = (place.address, place.port) if place else None
        return WireGuardPeer(host.tunnel_key, host.address, endpoint), place.session if place else b""

    async def probe(self, address: str) -> bool:
        """Connect to a closed port: a refusal has come through the tunnel. This also starts a handshake."""
        works, began = True, time.monotonic()
        try:
            async with asyncio.timeout(PROBE_TIMEOUT):
                _, writer = await asyncio.open_connection(address, _DISCARD_PORT)
                writer.transport.abort()
        except ConnectionRefusedError:
            pass
        except OSError:
            works = False
        if began >= self._probed.get(address, 0.0):  # a timeout must not overrule a later success
            self.states[address], self._probed[address] = UP if works else DOWN, began
        return works
