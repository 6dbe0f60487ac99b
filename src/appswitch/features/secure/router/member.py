"""Runs this host as a member of a secure cluster: serves TLS, keeps the WireGuard tunnel up, and applies the ledger.

The *ledger* is the replicated set of signed statements about who is a member, and at which endpoint (its address
outside the tunnel). Each change of it is saved, written to the service table, and configured in WireGuard. Connections
with removed hosts are reset. Trust is *enforced* once the conversion to a secure cluster is complete.
"""

import asyncio
import logging
import os
import random
import socket
from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from typing import Any

from appswitch.cluster.policy_heads import HEAD
from appswitch.cluster.router.extension import RouterInterface
from appswitch.cluster.router.membership import MAX_SEEDS, Address
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.features.secure.files import audit_log, trust_file
from appswitch.features.secure.router import auditing, clones, connections, tls
from appswitch.features.secure.router.admission import Admission
from appswitch.features.secure.router.exchange import LedgerSync
from appswitch.features.secure.router.identity import HostCredentials, removal_message
from appswitch.features.secure.router.mesh import Mesh
from appswitch.features.secure.router.monitor import TunnelMonitor
from appswitch.features.secure.trust import issued_tokens
from appswitch.features.secure.trust import ledger as statements
from appswitch.features.secure.trust.certificates import CertifiedHost
from appswitch.features.secure.trust.ledger import ENFORCED, HostEndpoint
from appswitch.features.secure.trust.signing import Untrusted
from appswitch.linux.network.wireguard import TunnelError, WireGuardDevice
from appswitch.model.secure import tunnel
from appswitch.model.secure.tunnel_health import DOWN
from appswitch.table import changes
from appswitch.table.store import Table

log = logging.getLogger("appswitch.router")

#: Seconds between checks of the WireGuard device. Each check also probes some tunnels.
CHECK_INTERVAL = 1.0
#: Seconds for which changes of the table are collected before the tunnel's firewall follows them.
_ADJUST_DELAY = 0.02
#: Seconds that a starting router waits for the other members' answers before it starts gossip.
INTRODUCTION_TIMEOUT = 2.0
#: Seconds between ledger comparisons with a random member.
SYNC_INTERVAL = 30.0
#: Seconds between them while a tunnel is down.
RETRY_INTERVAL = 3.0
#: Seconds before a host starts a handshake with a peer that has just announced itself. Two handshakes that cross cancel
#: each other, and the monitor needs another second or two to recover.
HANDSHAKE_DELAY = 0.5
#: How often connections with removed hosts are searched for, once in each `CHECK_INTERVAL`.
_MAX_RESET_ROUNDS = 60
#: The causes in `SecureMember.problems` that mean that the ledger is not fully applied.
_APPLY_STEPS = ("peers", "table", "file")


class SecureMember:
    """This host's TLS server, tunnel and background tasks, once it has a certificate."""

    def __init__(
        self, identity: HostCredentials, membership_path: str, gossip_port: int, table: Table, router: RouterInterface
    ) -> None:
        self.identity = identity
        self.ledger = identity.ledger
        self._gossip_port = gossip_port
        self._table = table
        self._router = router
        device = WireGuardDevice(trust_file.device_name(membership_path), str(self.ledger.authority.network))
        self.mesh = Mesh(identity, device, lambda: router.settings, lambda: router.here.bind, table.records)
        self.transport = tls.TlsTransport(identity, self._serve)
        self.tunnels = TunnelMonitor(identity, self.mesh, self.transport, lambda: router.ring.secret, router.live_names)
        self.exchange = LedgerSync(identity, self.transport, self.apply, lambda: router.ring, router.on_ring_received)
        report_clone = partial(self._set_problem, "clone")
        self.clones = clones.CloneWatch(identity, self.transport, lambda: router.here.address, report_clone)
        self._lock = asyncio.Lock()
        self._adjusting: asyncio.TimerHandle | None = None
        self._membership_path = membership_path
        self._admission = Admission(identity, membership_path, self.apply)
        #: Set when this host has tried once to sync with all members.
        self.introduced = asyncio.Event()
        self._applied_digest = b""
        self._applied_pin = self.ledger.authority.pin
        #: The members as of the last change.
        self._members = list(self.ledger.members.values())
        #: Their addresses outside the tunnel.
        self._outer = self._endpoint_addresses(identity.peers)
        #: The outer addresses of hosts whose removal is too old to be in the ledger, until their connections are reset.
        self._dropped_outer: set[str] = set()
        self._peers: list[CertifiedHost] = identity.peers
        self._reset_rounds_left = _MAX_RESET_ROUNDS
        self._run_dir = RunDir(os.path.dirname(table.directory))
        #: The members that have answered since this router started.
        self._reached: set[str] = set()
        #: The current error messages, by cause. Each failed step is retried.
        self.problems: dict[str, str] = {}

    async def open(self, wildcard: str, *, wait: bool) -> None:
        """Start the tunnel and TLS, or raise SwitchError. Announce our endpoint; `wait` briefly awaits answers."""
        if wait:
            await self.clones.refuse_start(self._router.here.bind)
        port = tunnel.port_beside(self._gossip_port)
        family = socket.AF_INET6 if ":" in wildcard else socket.AF_INET
        try:
            listener = socket.create_server((wildcard, port), family=family, backlog=tls.MAX_CONNECTIONS)
        except OSError as error:
            raise SwitchError(
                f"a secure cluster needs port {port} ({error.strerror}): choose others with --gossip-port"
            ) from None
        try:
            await self.mesh.repair()
            await self.tunnels.open()
            self._sign_endpoint(always=True)  # always, because the statement's number counts this host's starts
            await self.apply()
            if problem := self._start_obstacle():
                raise TunnelError(problem)
        except TunnelError as error:
            listener.close()
            raise SwitchError(str(error)) from None
        listener.setblocking(False)
        self._router.spawn(self.transport.accept(listener))

        async def introduce() -> None:
            await self.exchange.sync_all(reached=self._reached)
            self.introduced.set()
            await self._keep_in_sync()

        self._router.spawn(introduce())
        with suppress(TimeoutError):
            await asyncio.wait_for(self.introduced.wait(), INTRODUCTION_TIMEOUT if wait else 0)
        if wait and self._reached:  # the members may know a later endpoint than the trust file
            await self.clones.refuse_start(self._router.here.bind)
            await self.announce()  # that endpoint may name a restored host as an admin
        self._router.spawn(self.clones.watch())
        await self.tunnels.begin([address for address, _ in self.seeds()])
        self._router.spawn(self._maintain())

    def _start_obstacle(self) -> str | None:
        """Return why the ledger is not in effect. It need not be saved, because the other members have it too."""
        return self.problems.get("peers") or self.problems.get("table")

    def seeds(self) -> list[Address]:
        """Return gossip addresses in the tunnel to join through, preferring members that have answered."""
        peers = [host for host in self.identity.peers if host.name in self._reached] or self.identity.peers
        addresses = [
            (host.address, announced.gossip_port) for host in peers if (announced := self.ledger.endpoint(host.key))
        ]
        return random.sample(addresses, min(len(addresses), MAX_SEEDS))

    async def find_members_at(self, address: Address) -> bool:
        """Exchange endpoints with the member at a gossip address, then with all others. Return whether it answered."""
        if not await self.exchange.sync_at(address[0], tunnel.port_beside(address[1])):
            return False
        self._router.spawn(self.exchange.sync_all(reached=self._reached))
        return True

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
        announced = self.ledger.endpoint(host.key)
        measured = self.tunnels.describe(host)
        if host.key == self.identity.host.key and "tunnel" in self.problems:
            measured["state"] = DOWN
        endpoint, port = (announced.address, announced.port) if announced else (None, None)
        return measured | {
            "address": host.address,
            "endpoint": endpoint,
            "port": port,
            "probe_port": (announced and announced.probe_port) or None,
            "admin": bool(announced and announced.is_admin),
        }

    async def announce(self) -> None:
        """Notify all members if this host has moved, restarted its tunnel, or become an admin."""
        if self._sign_endpoint():
            await self.apply()
            self._router.spawn(self.exchange.sync_all())

    def _sign_endpoint(self, *, always: bool = False) -> bool:
        """Add this host's endpoint to the ledger if it has changed, or `always`. Return whether it was added."""
        identity = self.identity
        address = self._router.here.address
        current = HostEndpoint(
            address, self._gossip_port, self.mesh.session, identity.admin is not None, self.tunnels.server.port
        )
        if address:
            self.clones.before_announcing(current)
        if not address or (current == self.ledger.endpoint(identity.host.key) and not always):
            return False
        try:
            self.ledger.add(self.ledger.endpoint_statement(identity.signer, current))
        except Untrusted:
            self._set_problem("address", f"{address} cannot carry the tunnel: choose another with --node-interface")
            return False
        self._set_problem("address", None)
        return True

    async def leave(self) -> bool:
        """Give up the certificate, so that this host's name becomes available again. Return whether a member knows."""
        self.problems["removed"] = "this host has left"
        with suppress(TimeoutError):
            async with asyncio.timeout(INTRODUCTION_TIMEOUT):
                await self.exchange.sync_all([statements.removal(self.identity.signer, self.identity.host.key)])
        return not self.identity.is_member  # a member that has the statement sends it back

    async def apply(self) -> str | None:
        """Put the ledger into effect. Return an error message or None. Cancelling the caller does not stop this."""
        return await asyncio.shield(self._apply())

    async def _apply(self) -> str | None:
        async with self._lock:
            digest = self.ledger.digest + bytes([self.identity.is_member])
            if digest != self._applied_digest or self.problems.keys() & _APPLY_STEPS:
                await self._apply_changes()
                self._applied_digest = digest
            return next((self.problems[step] for step in _APPLY_STEPS if step in self.problems), None)

    async def _apply_changes(self) -> None:
        """Bring the trust file, the table, the tunnel and the open connections in line with the ledger."""
        identity = self.identity
        previous_peers = self._peers
        self._peers = self.identity.peers
        identity.tokens = issued_tokens.reconciled(identity.tokens, self.ledger)
        self.transport.refresh()
        self._record_changes()
        try:
            identity.save()
            self._set_problem("file", None)
        except SwitchError as error:
            self._set_problem("file", str(error))
        if not identity.is_member and "removed" not in self.problems:
            self._set_problem("removed", removal_message(identity))
        self._write_table()
        keys = {host.key for host in self._peers}
        removed_names = [host.name for host in previous_peers if host.key not in keys]
        previous_outer = self._outer
        self._outer = self._endpoint_addresses(self._peers)
        if any(self.ledger.host(host.key) is None for host in previous_peers):
            self._dropped_outer |= previous_outer - self._outer
        if removed_names:
            log.info("no longer in the cluster: %s", ", ".join(removed_names))
            self._reset_rounds_left = _MAX_RESET_ROUNDS
        await self._update_peers()
        self._router.on_trust_changed(removed_names)
        if removed_names:
            await self._reset_connections()

    def _record_changes(self) -> None:
        audit_log.record(self._membership_path, list(auditing.changes(self.identity, self._members, self._applied_pin)))
        self._members = list(self.ledger.members.values())
        self._applied_pin = self.ledger.authority.pin

    def _write_table(self) -> None:
        """Once trust is enforced, write the authority and the members' tunnel addresses for the other processes."""
        if self.ledger.stage < ENFORCED:
            return
        hosts = (self.identity.host, *self._peers)
        previous_key = self._table.trust.authority()
        try:
            if previous_key is None:
                connections.record_gateway_connections(self._run_dir, self._endpoint_addresses(self._peers))
            self._table.trust.put(self.ledger.authority.key, {host.address: host.name for host in hosts})
            self._set_problem("table", None)
        except OSError as error:
            self._set_problem("table", f"cannot write the members ({error.strerror}): free space in the run directory")
        if previous_key != self.ledger.authority.key:
            changes.wake(self._table.directory, HEAD)  # wake the policy store, because an admin signs its policies

    async def _update_peers(self) -> None:
        try:
            self.tunnels.probe_now(await self.mesh.update_peers(), delay=HANDSHAKE_DELAY)
            self._set_problem("peers", None)
        except TunnelError as error:
            self._set_problem("peers", f"cannot configure the tunnel: {error}")

    async def _reset_connections(self) -> None:
        members = {host.address for host in (self.identity.host, *self.identity.peers)}
        others = (host for host in self.ledger.certified() if host.key != self.identity.host.key)
        former = self._endpoint_addresses(others) | self._dropped_outer
        removed_addresses = former - self._endpoint_addresses(self.identity.peers)
        with suppress(OSError):
            remaining = await asyncio.to_thread(
                connections.reset_removed, self._run_dir, members, removed_addresses, self.ledger.authority.network
            )
            # Repeat, because a starting switch adopts its programs and their connections a moment later.
            self._reset_rounds_left = self._reset_rounds_left - 1 if remaining or removed_addresses else 0
        if self._reset_rounds_left <= 0:
            self._dropped_outer = set()

    def _endpoint_addresses(self, hosts: Iterable[CertifiedHost]) -> set[str]:
        return {announced.address for host in hosts if (announced := self.ledger.endpoint(host.key))}

    def set_problem(self, cause: str, problem: str | None) -> None:
        """Record a problem of another part of the router, for `appswitch status`."""
        self._set_problem(cause, problem)

    def _set_problem(self, cause: str, problem: str | None) -> None:
        """Record and log a new problem for `cause`, or clear it if `problem` is None."""
        if problem is None:
            self.problems.pop(cause, None)
        elif problem != self.problems.get(cause):
            self.problems[cause] = problem
            log.error("%s", problem)

    async def _maintain(self) -> None:
        """Periodically repair the tunnel, retry failed steps, and probe the tunnels that are due."""
        while True:
            await asyncio.sleep(CHECK_INTERVAL)
            try:
                await self._maintain_once()
                self._set_problem("maintenance", None)
            except OSError as error:  # a lack of descriptors or memory must not end this task
                self._set_problem("maintenance", f"cannot maintain the tunnel ({error.strerror}): see `appswitch logs`")

    async def _maintain_once(self) -> None:
        if not self.mesh.is_intact() or "tunnel" in self.problems:
            await self._repair()
        await self._adjust()
        await self.announce()
        await self.apply()
        if self._reset_rounds_left > 0:
            await self._reset_connections()
        await self.tunnels.tick()

    def adjust_soon(self) -> None:
        """Let the tunnel's firewall follow a change of the table, without waiting for the next check."""
        if self._adjusting is None:
            self._adjusting = asyncio.get_running_loop().call_later(
                _ADJUST_DELAY, lambda: self._router.spawn(self._adjust())
            )

    async def _adjust(self) -> None:
        """Make the tunnel follow the settings, the interface's MTU and the switch's ports."""
        self._adjusting = None
        try:
            await self.mesh.adjust()
        except (TunnelError, OSError) as error:
            log.debug("cannot adjust the tunnel: %s", error)  # the next check repairs it, or reports why it cannot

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
            waited = waited + RETRY_INTERVAL
            peers = self.identity.peers
            down = [host for host in peers if self.tunnels.health(host).is_failing]
            # A peer that is down may have moved, or may not know this host.
            if peers and (down or waited >= SYNC_INTERVAL):
                waited = 0.0
                chosen = {random.choice(hosts) for hosts in (down, peers) if hosts}
                await asyncio.gather(*(self.exchange.sync_with(host, or_occupant=True) for host in chosen))

    async def _serve(self, link: tls.TlsConnection) -> None:
        message = await link.receive()
        if message.get("op") == "enroll":
            with suppress(TimeoutError):  # a trust file from a backup lacks the latest revocations
                await asyncio.wait_for(self.introduced.wait(), INTRODUCTION_TIMEOUT)
            granted = await self._admission.serve(link, message, self._router.ring, self._router.live_names())
            await link.send({"statements": granted, "ring": self._router.ring.document()})
        elif message.get("op") == "live" and self.ledger.is_member(self.ledger.authority.host(link.certificate).key):
            await link.send({"live": self._router.live_names()})
        elif message.get("op") == clones.OP:
            await self.clones.serve(link, message)
        elif message.get("op") == "sync":
            await self.exchange.serve(link, message)
        elif message.get("op") == "check" and self.ledger.is_member(self.ledger.authority.host(link.certificate).key):
            await link.send(await self.check())
        elif message.get("op") == "tunnel" and self.ledger.is_member(self.ledger.authority.host(link.certificate).key):
            await link.send(vars(await self.tunnels.observe_end(self.ledger.authority.host(link.certificate))))
        else:
            raise Untrusted("the request is refused")

    async def check(self) -> tls.Message:
        """Return the live members that the tunnel does not reach ("down", "no_udp"), or that it bypasses ("clear")."""
        live = set(self._router.live_names())
        peers = [host for host in self.identity.peers if host.name in live]
        results = await asyncio.gather(*map(self.tunnels.check, peers))
        contacted = {(row.host, row.real[0]) for row in self._table.all_services() if row.remote}
        contacted |= {(host.name, relay.address[0]) for host in peers if (relay := self._table.relay(host.name))}
        members = self.ledger.members
        network = self.ledger.authority.network
        clear = {
            name for name, address in contacted if name in members and not tunnel.is_tunnel_address(address, network)
        }
        return {
            "down": [host.name for host, (by_tcp, _) in zip(peers, results, strict=True) if not by_tcp],
            "no_udp": [host.name for host, (_, by_udp) in zip(peers, results, strict=True) if not by_udp],
            "clear": sorted(clear),
        }
