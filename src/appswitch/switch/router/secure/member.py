"""Runs this host as a member of a secure cluster: serves TLS, keeps the WireGuard tunnel up, and applies the ledger.

The *ledger* is the replicated set of signed statements about who is a member, and at which endpoint (its address
outside the tunnel). Each change of it is saved, written to the service table, and configured in WireGuard. Connections
with removed hosts are reset. Trust is *enforced* once the conversion to a secure cluster is complete.
"""

from __future__ import annotations

import asyncio
import logging
import os
import random
import socket
from collections.abc import Coroutine, Iterable
from contextlib import suppress
from typing import Any, Protocol

from appswitch.cluster.ring import Ring
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.linux.wireguard import TunnelError, WireGuardDevice
from appswitch.model import tunnel
from appswitch.switch import trust_file
from appswitch.switch.membership import MAX_SEEDS, Address, HostAddresses
from appswitch.switch.policy.exchange import HEAD
from appswitch.switch.router.secure import connections, enrollment, tls
from appswitch.switch.router.secure.exchange import LedgerSync
from appswitch.switch.router.secure.identity import HostCredentials, removal_message
from appswitch.switch.router.secure.mesh import DOWN, UNKNOWN, UP, Mesh
from appswitch.table import changes
from appswitch.table.store import Table
from appswitch.trust import ledger as statements
from appswitch.trust.certificates import CertifiedHost
from appswitch.trust.ledger import ENFORCED, HostEndpoint
from appswitch.trust.signing import Untrusted

log = logging.getLogger("appswitch.router")

#: Seconds between checks of the WireGuard device. Each check also probes one peer.
CHECK_INTERVAL = 1.0
#: Seconds that a starting router waits for the other members' answers before it starts gossip.
INTRODUCTION_TIMEOUT = 2.0
#: Seconds between ledger comparisons with a random member: normally, and while a tunnel is down.
SYNC_INTERVAL, RETRY_INTERVAL = 30.0, 3.0
#: Seconds before a host starts a handshake with a peer that has just announced itself. Two handshakes that cross cancel
#: each other, and WireGuard needs 5 s or more to recover.
HANDSHAKE_DELAY = 0.5
#: How often connections with removed hosts are searched for, once in each `CHECK_INTERVAL`.
_MAX_RESET_ROUNDS = 60
#: The causes in `SecureMember.problems` that mean that the ledger is not fully applied.
_APPLY_STEPS = ("peers", "table", "file")


class RouterInterface(Protocol):
    """The parts of the router that the secure cluster's code uses."""

    @property
    def here(self) -> HostAddresses:
        """This host's address outside the tunnel."""

    @property
    def ring(self) -> Ring: ...

    def on_ring_received(self, ring: Ring) -> None: ...

    def live_names(self) -> list[str]:
        """Return the names of the other members that gossip sees alive."""

    def on_trust_changed(self, removed_names: list[str]) -> None:
        """Handle a change of the ledger. `removed_names` are the members that it has removed."""

    def spawn(self, work: Coroutine[Any, Any, object]) -> None: ...


class SecureMember:
    """This host's TLS server, tunnel and background tasks, once it has a certificate."""

    def __init__(
        self, identity: HostCredentials, membership_path: str, gossip_port: int, table: Table, router: RouterInterface
    ) -> None:
        self.identity, self.ledger = identity, identity.ledger
        self._gossip_port, self._table, self._router = gossip_port, table, router
        device = WireGuardDevice(trust_file.device_name(membership_path), tunnel.NETWORK)
        self.mesh = Mesh(identity, device, tunnel.port_beside(gossip_port), lambda: router.here.bind)
        self.transport = tls.TlsTransport(identity, self._serve)
        self.exchange = LedgerSync(identity, self.transport, self.apply, lambda: router.ring, router.on_ring_received)
        self._lock = asyncio.Lock()
        self._applied_digest = b""
        self._peers: list[CertifiedHost] = identity.peers
        self._reset_rounds_left = _MAX_RESET_ROUNDS
        self._run_dir = RunDir(os.path.dirname(table.directory))
        #: The members that have answered since this router started.
        self._reached: set[str] = set()
        #: The current error messages, by cause. Each failed step is retried.
        self.problems: dict[str, str] = {}

    async def open(self, wildcard: str, *, wait: bool) -> None:
        """Start the tunnel and TLS, or raise SwitchError. Announce our endpoint; `wait` briefly awaits answers."""
        port, family = tunnel.port_beside(self._gossip_port), socket.AF_INET6 if ":" in wildcard else socket.AF_INET
        try:
            listener = socket.create_server((wildcard, port), family=family, backlog=tls.MAX_CONNECTIONS)
        except OSError as error:
            raise SwitchError(
                f"a secure cluster needs port {port} ({error.strerror}): choose others with --gossip-port"
            ) from None
        try:
            await self.mesh.repair()
            self._sign_endpoint(always=True)  # always, because the statement's number counts this host's starts
            if problem := await self.apply():
                raise TunnelError(problem)
        except TunnelError as error:
            listener.close()
            raise SwitchError(str(error)) from None
        listener.setblocking(False)
        self._router.spawn(self.transport.accept(listener))
        introduced = asyncio.Event()

        async def introduce() -> None:
            await self.exchange.sync_all(reached=self._reached)
            introduced.set()
            await self._keep_in_sync()

        self._router.spawn(introduce())
        with suppress(TimeoutError):
            await asyncio.wait_for(introduced.wait(), INTRODUCTION_TIMEOUT if wait else 0)
        for address, _ in self.seeds():
            self._router.spawn(self.mesh.probe(address))
        self._router.spawn(self._maintain())

    def seeds(self) -> list[Address]:
        """Return gossip addresses in the tunnel to join through, preferring members that have answered."""
        peers = [host for host in self.identity.peers if host.name in self._reached] or self.identity.peers
        addresses = [
            (host.address, announced.gossip_port) for host in peers if (announced := self.ledger.endpoint(host.key))
        ]
        return random.sample(addresses, min(len(addresses), MAX_SEEDS))

    def outer_addresses(self, names: list[str]) -> list[Address]:
        """Return the gossip addresses of these members outside the tunnel."""
        endpoints = (self.ledger.endpoint(host.key) for name in names if (host := self.ledger.members.get(name)))
        return [(announced.address, announced.gossip_port) for announced in endpoints if announced]

    def key_of(self, name: str) -> bytes | None:
        """Return a member's public key, or None if that host or this one is not a member."""
        host = self.ledger.members.get(name)
        return host.key if host and self.identity.is_member else None

    def admits(self, name: str, address: str) -> bool:
        """Return whether `name` is a member and `address` is its tunnel address."""
        return self.key_of(name) is not None and self.ledger.members[name].address == address

    def describe(self, name: str) -> dict[str, Any] | None:
        """Return the `tunnel` field of a row of `appswitch members`, or None for a host that is not a member."""
        if (host := self.ledger.members.get(name)) is None or not self.identity.is_member:
            return None
        announced, state = self.ledger.endpoint(host.key), self.mesh.states.get(host.address, UNKNOWN)
        if host.key == self.identity.host.key:
            state = DOWN if "tunnel" in self.problems else UP
        endpoint, port = (announced.address, announced.port) if announced else (None, None)
        return {"state": state, "endpoint": endpoint, "port": port, "admin": bool(announced and announced.is_admin)}

    def unreached(self) -> list[str]:
        """Return the live members to which the tunnel is down."""
        live = set(self._router.live_names())
        return sorted(
            host.name for host in self._peers if host.name in live and self.mesh.states.get(host.address) == DOWN
        )

    async def announce(self) -> None:
        """Notify all members if this host has moved, restarted its tunnel, or become an admin."""
        if self._sign_endpoint():
            await self.apply()
            self._router.spawn(self.exchange.sync_all())

    def _sign_endpoint(self, *, always: bool = False) -> bool:
        """Add this host's endpoint to the ledger if it has changed, or `always`. Return whether it was added."""
        identity, address = self.identity, self._router.here.address
        current = HostEndpoint(address, self._gossip_port, self.mesh.session, identity.admin is not None)
        if not address or (current == self.ledger.endpoint(identity.host.key) and not always):
            return False
        try:
            self.ledger.add(self.ledger.endpoint_statement(identity.signer, current))
        except Untrusted:
            self._set_problem("address", f"{address} cannot carry the tunnel: choose another with --node-interface")
            return False
        self._set_problem("address", None)
        return True

    async def leave(self) -> None:
        """Give up the certificate, so that this host's name becomes available again."""
        self.problems["removed"] = "this host has left"
        with suppress(TimeoutError):
            async with asyncio.timeout(INTRODUCTION_TIMEOUT):
                await self.exchange.sync_all([statements.removal(self.identity.signer, self.identity.host.key)])

    async def apply(self) -> str | None:
        """Put the ledger into effect. Return an error message or None. Cancelling the caller does not stop this."""
        return await asyncio.shield(self._apply())

    async def _apply(self) -> str | None:
        async with self._lock:
            digest = self.ledger.digest
            if digest != self._applied_digest or self.problems.keys() & _APPLY_STEPS:
                await self._apply_changes()
                self._applied_digest = digest
            return next((self.problems[step] for step in _APPLY_STEPS if step in self.problems), None)

    async def _apply_changes(self) -> None:
        """Bring the trust file, the table, the tunnel and the open connections in line with the ledger."""
        identity, previous_peers, self._peers = self.identity, self._peers, self.identity.peers
        try:
            identity.save()
            self._set_problem("file", None)
        except SwitchError as error:
            self._set_problem("file", str(error))
        if not identity.is_member and "removed" not in self.problems:
            self._set_problem("removed", removal_message(identity))
        self._write_table()
        removed_names = [host.name for host in set(previous_peers) - set(self._peers)]
        if removed_names:
            log.info("no longer in the cluster: %s", ", ".join(removed_names))
            self._reset_rounds_left = _MAX_RESET_ROUNDS
        await self._update_peers()
        self._router.on_trust_changed(removed_names)
        if removed_names:
            await self._reset_connections()

    def _write_table(self) -> None:
        """Once trust is enforced, write the authority and the members' tunnel addresses for the other processes."""
        if self.ledger.stage < ENFORCED:
            return
        hosts, is_new = (self.identity.host, *self._peers), self._table.trust.authority() is None
        try:
            if is_new:
                connections.record_gateway_connections(self._run_dir, self._endpoint_addresses(self._peers))
            self._table.trust.put(self.ledger.authority.key, {host.address: host.name for host in hosts})
            self._set_problem("table", None)
        except OSError as error:
            self._set_problem("table", f"cannot write the members ({error.strerror}): free space in the run directory")
        if is_new:
            changes.wake(self._table.directory, HEAD)  # wake the policy store, because an admin signs its policies

    async def _update_peers(self) -> None:
        try:
            for address in await self.mesh.update_peers():
                self._router.spawn(self._probe_second(address))
            self._set_problem("peers", None)
        except TunnelError as error:
            self._set_problem("peers", f"cannot configure the tunnel: {error}")

    async def _probe_second(self, address: str) -> None:
        """Probe a peer that is new, has moved or has restarted, after it has had time to start the handshake itself."""
        await asyncio.sleep(HANDSHAKE_DELAY)
        await self.mesh.probe(address)

    async def _reset_connections(self) -> None:
        members = {host.address for host in (self.identity.host, *self.identity.peers)}
        others = (host for host in self.ledger.certified() if host.key != self.identity.host.key)
        removed_addresses = self._endpoint_addresses(others) - self._endpoint_addresses(self.identity.peers)
        with suppress(OSError):
            remaining = await asyncio.to_thread(connections.reset_removed, self._run_dir, members, removed_addresses)
            # Repeat, because a starting switch adopts its programs and their connections a moment later.
            self._reset_rounds_left = self._reset_rounds_left - 1 if remaining or removed_addresses else 0

    def _endpoint_addresses(self, hosts: Iterable[CertifiedHost]) -> set[str]:
        return {announced.address for host in hosts if (announced := self.ledger.endpoint(host.key))}

    def _set_problem(self, cause: str, problem: str | None) -> None:
        """Record and log a new problem for `cause`, or clear it if `problem` is None."""
        if problem is None:
            self.problems.pop(cause, None)
        elif problem != self.problems.get(cause):
            self.problems[cause] = problem
            log.error("%s", problem)

    async def _maintain(self) -> None:
        """Periodically repair the tunnel, retry failed steps, and probe the peers in turn."""
        to_probe: list[CertifiedHost] = []
        while True:
            await asyncio.sleep(CHECK_INTERVAL)
            if not self.mesh.is_intact() or "tunnel" in self.problems:
                await self._repair()
            await self.announce()
            await self.apply()
            if self._reset_rounds_left > 0:
                await self._reset_connections()
            to_probe = to_probe or self.identity.peers
            if to_probe:
                self._router.spawn(self.mesh.probe(to_probe.pop().address))

    async def _repair(self) -> None:
        async with self._lock:
            if "tunnel" not in self.problems:
                log.warning("the tunnel's device, route or firewall rules have changed: setting them up again")
            try:
                await self.mesh.repair()
                self._set_problem("tunnel", None)
            except TunnelError as error:
                self._set_problem("tunnel", f"the tunnel is down: {error}")
            else:
                await self._update_peers()

    async def _keep_in_sync(self) -> None:
        """Periodically sync the ledger with a random member, and more often with one whose tunnel is down."""
        waited = 0.0
        while True:
            await asyncio.sleep(RETRY_INTERVAL)
            waited, peers = waited + RETRY_INTERVAL, self.identity.peers
            down = [host for host in peers if self.mesh.states.get(host.address) == DOWN]
            # A peer that is down may have moved, or may not know this host.
            if peers and (down or waited >= SYNC_INTERVAL):
                waited = 0.0
                chosen = {random.choice(down or peers), random.choice(peers)}
                await asyncio.gather(*map(self.exchange.sync_with, chosen))

    async def _serve(self, link: tls.TlsConnection) -> None:
        message = await link.receive()
        if message.get("op") == "enroll":
            enrollment.admit(self.identity, message, self._router.ring, self._router.live_names())
            if problem := await self.apply():
                raise Untrusted(f"the admin {problem}")
            await link.send({"statements": [*self.ledger.statements.values()], "ring": self._router.ring.document()})
        elif message.get("op") == "sync":
            await self.exchange.serve(link, message)
        elif message.get("op") == "check" and self.ledger.is_member(self.ledger.authority.host(link.certificate).key):
            await link.send(await self.check())
        else:
            raise Untrusted("the request is refused")

    async def check(self) -> tls.Message:
        """Return the live members that the tunnel does not reach ("down"), and those contacted outside it ("clear")."""
        live = set(self._router.live_names())
        peers = [host for host in self.identity.peers if host.name in live]
        results = await asyncio.gather(*(self.mesh.probe(host.address) for host in peers))
        contacted = {(row.host, row.real[0]) for row in self._table.all_services() if row.remote}
        contacted |= {(host.name, relay.address[0]) for host in peers if (relay := self._table.relay(host.name))}
        members = self.ledger.members
        clear = {name for name, address in contacted if name in members and not tunnel.is_tunnel_address(address)}
        return {
            "down": [host.name for host, is_up in zip(peers, results, strict=True) if not is_up],
            "clear": sorted(clear),
        }
