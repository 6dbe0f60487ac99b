"""Configures the WireGuard device of a secure cluster with a peer for each member, and probes which tunnels work.

The members and their endpoints come from the ledger (trust/ledger.py). A host's *session* is a random id that changes
when it recreates its device, which lets the other hosts detect the restart.
"""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Callable
from contextlib import suppress

from appswitch.linux import addresses, wireguard
from appswitch.linux.wireguard import WireGuardDevice, WireGuardPeer
from appswitch.switch.router.secure.identity import HostCredentials
from appswitch.trust.certificates import CertifiedHost

UP, DOWN, UNKNOWN = "up", "down", "unknown"
#: In seconds. It allows for one lost handshake, which WireGuard repeats after 5 s.
PROBE_TIMEOUT = 7.0
#: A restarted peer needs no reset if its last handshake is at most this many seconds old.
_MAX_HANDSHAKE_AGE = 1
_DEFAULT_MTU, _MIN_MTU = 1500, 576
_DISCARD_PORT = 9


class Mesh:
    """This host's side of the WireGuard mesh. `local` returns this host's address outside the tunnel.

    Methods raise TunnelError on failure, and must not run concurrently.
    """

    def __init__(self, identity: HostCredentials, device: WireGuardDevice, port: int, local: Callable[[], str]) -> None:
        self._identity, self.device, self._port, self._local = identity, device, port, local
        previous = identity.ledger.endpoint(identity.host.key)
        self.session = previous.session if previous else os.urandom(8)
        #: The device's peers and their sessions, by public key. None means that they are unknown.
        self._peers: dict[bytes, tuple[WireGuardPeer, bytes]] | None = None
        self._mtu = _DEFAULT_MTU - wireguard.OVERHEAD
        self._local_address = self._interface = ""  # where the tunnel's packets leave this host
        #: The result of the last probe, by tunnel address.
        self.states: dict[str, str] = {}
        self._probed_at: dict[str, float] = {}

    def is_intact(self) -> bool:
        """Recompute the MTU from the underlying interface, and return whether the device is configured correctly."""
        if self._local_address != (local := self._local()):
            with suppress(OSError):
                self._interface = next((item.interface for item in addresses.assigned() if item.address == local), "")
                self._local_address = local
        with suppress(OSError):  # without an address, keep the last MTU
            self._mtu = max(_MIN_MTU, min(wireguard.mtu_of(self._interface), 65535) - wireguard.OVERHEAD)
        return self.device.is_intact(self._identity.host.address, self._mtu)

    async def repair(self) -> None:
        """Set up the device. If it had to be recreated, start a new session."""
        self.is_intact()  # to update the MTU
        address, secret = self._identity.host.address, self._identity.tunnel_secret
        if await asyncio.to_thread(self.device.start, address, self._mtu, secret, self._port):
            self.session, self._peers, self.states = os.urandom(8), None, {}

    async def update_peers(self) -> list[str]:
        """Configure the peers. Return the tunnel addresses of those that are new, moved or restarted.

        WireGuard refuses a handshake with an earlier timestamp than the peer's last. A peer that has restarted, perhaps
        with a wrong clock, is therefore removed and added again.
        """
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

    def _peer(self, host: CertifiedHost) -> tuple[WireGuardPeer, bytes]:
        announced = self._identity.ledger.endpoint(host.key)
        endpoint = (announced.address, announced.port) if announced else None
        return WireGuardPeer(host.tunnel_key, host.address, endpoint), announced.session if announced else b""

    async def probe(self, address: str) -> bool:
        """Return whether the tunnel to `address` works, starting a handshake. Even a refused connection proves it."""
        is_up, started_at = True, time.monotonic()
        try:
            async with asyncio.timeout(PROBE_TIMEOUT):
                _, writer = await asyncio.open_connection(address, _DISCARD_PORT)
                writer.transport.abort()
        except ConnectionRefusedError:
            pass
        except OSError:
            is_up = False
        if started_at >= self._probed_at.get(address, 0.0):  # a late timeout must not hide a newer result
            self.states[address], self._probed_at[address] = UP if is_up else DOWN, started_at
        return is_up
