"""A host with a certificate: it serves TLS, keeps its tunnel up, and puts each change of the ledger into effect."""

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
from appswitch.switch.router.secure.exchange import Exchange
from appswitch.switch.router.secure.identity import Identity, removed
from appswitch.switch.router.secure.mesh import DOWN, UNKNOWN, UP, Mesh
from appswitch.table import changes
from appswitch.table.store import Table
from appswitch.trust import ledger as statements
from appswitch.trust.certificates import Host
from appswitch.trust.ledger import ENFORCED, Endpoint
from appswitch.trust.signing import Untrusted

log = logging.getLogger("appswitch.router")

#: Seconds between checks of the device. Each also probes one peer.
CHECK_INTERVAL = 1.0
#: Seconds that a start waits for the other members before it gossips.
INTRODUCTION_TIMEOUT = 2.0
#: Seconds between comparisons with a random member, and the same while a tunnel is down.
SYNC_INTERVAL, RETRY_INTERVAL = 30.0, 3.0
_RESET_ROUNDS = 60


class Surroundings(Protocol):
    """The rest of the router."""

    @property
    def here(self) -> HostAddresses:
        """This host's address outside the tunnel."""

    @property
    def ring(self) -> Ring: ...

    def heard_ring(self, ring: Ring) -> None: ...

    def live_names(self) -> list[str]:
        """Of the other members, as the gossip sees them."""

    def trust_changed(self, gone: list[str]) -> None:
        """The ledger has changed, and these members were removed."""

    def start(self, work: Coroutine[Any, Any, object]) -> None: ...


class SecureMember:
    def __init__(self, identity: Identity, memory: str, gossip_port: int, table: Table, router: Surroundings) -> None:
        self.identity, self.ledger = identity, identity.ledger
        self._gossip_port, self._table, self._router = gossip_port, table, router
        device = WireGuardDevice(trust_file.device_name(memory), tunnel.NETWORK)
        self.mesh = Mesh(identity, device, tunnel.port_beside(gossip_port), lambda: router.here.bind)
        self.endpoints = tls.Endpoints(identity, self._serve)
        self.exchange = Exchange(identity, self.endpoints, self.apply, lambda: router.ring, router.heard_ring)
        self._lock = asyncio.Lock()
        self._applied = b""
        self._peers: list[Host] = identity.peers
        self._resets = _RESET_ROUNDS
        self._run_dir = RunDir(os.path.dirname(table.directory))
        #: The members that have answered since the start.
        self._reached: set[str] = set()
        #: What has failed, by its cause. Each is retried.
        self.problems: dict[str, str] = {}

    async def open(self, wildcard: str, *, wait: bool) -> None:
        """Bring the tunnel up, and tell the members where this host is; with `wait`, await their answers.

        Raises SwitchError.
        """
        port, family = tunnel.port_beside(self._gossip_port), socket.AF_INET6 if ":" in wildcard else socket.AF_INET
        try:
            listener = socket.create_server((wildcard, port), family=family, backlog=tls.MAX_CONNECTIONS)
        except OSError as error:
            raise SwitchError(
                f"a secure cluster needs port {port} ({error.strerror}): choose others with --gossip-port"
            ) from None
        try:
            await self.mesh.repair()
            self._sign_endpoint(always=True)  # its number counts the starts
            if problem := await self.apply():
                raise TunnelError(problem)
        except TunnelError as error:
            listener.close()
            raise SwitchError(str(error)) from None
        listener.setblocking(False)
        self._router.start(self.endpoints.accept(listener))
        introduced = asyncio.Event()

        async def introduce() -> None:
            await self.exchange.with_all(reached=self._reached)
            introduced.set()
            await self._keep_in_sync()

        self._router.start(introduce())
        with suppress(TimeoutError):
            await asyncio.wait_for(introduced.wait(), INTRODUCTION_TIMEOUT if wait else 0)
        for address, _ in self.seeds():
            self._router.start(self.mesh.probe(address))
        self._router.start(self._maintain())

    def seeds(self) -> list[Address]:
        """Where some members gossip in the tunnel: those that have answered, or else any."""
        peers = [host for host in self.identity.peers if host.name in self._reached] or self.identity.peers
        found = [(host.address, place.gossip_port) for host in peers if (place := self.ledger.endpoint(host.key))]
        return random.sample(found, min(len(found), MAX_SEEDS))

    def outside(self, names: list[str]) -> list[Address]:
        """The addresses of these members outside the tunnel."""
        places = (self.ledger.endpoint(host.key) for name in names if (host := self.ledger.members.get(name)))
        return [(place.address, place.gossip_port) for place in places if place]

    def key_of(self, name: str) -> bytes | None:
        host = self.ledger.members.get(name)
        return host.key if host and self.identity.is_member else None

    def admits(self, name: str, address: str) -> bool:
        return self.key_of(name) is not None and self.ledger.members[name].address == address

    def describe(self, name: str) -> dict[str, Any] | None:
        """For `appswitch members`."""
        if (host := self.ledger.members.get(name)) is None or not self.identity.is_member:
            return None
        place, state = self.ledger.endpoint(host.key), self.mesh.states.get(host.address, UNKNOWN)
        if host.key == self.identity.host.key:
            state = DOWN if "tunnel" in self.problems else UP
        endpoint, port = (place.address, place.port) if place else (None, None)
        return {"state": state, "endpoint": endpoint, "port": port, "admin": bool(place and place.is_admin)}

    def unreached(self) -> list[str]:
        """The live members to which the tunnel is down."""
        live = set(self._router.live_names())
        return sorted(one.name for one in self._peers if one.name in live and self.mesh.states.get(one.address) == DOWN)

    async def announce(self) -> None:
        """Tell all members if this host has moved, restarted its tunnel, or become an admin."""
        if self._sign_endpoint():
            await self.apply()
            self._router.start(self.exchange.with_all())

    def _sign_endpoint(self, *, always: bool = False) -> bool:
        identity, address = self.identity, self._router.here.address
        now = Endpoint(address, self._gossip_port, self.mesh.session, identity.admin is not None)
        if not address or (now == self.ledger.endpoint(identity.host.key) and not always):
            return False
        try:
            self.ledger.add(self.ledger.moved(identity.signer, now))
        except Untrusted:
            self._report("address", f"{address} cannot carry the tunnel: choose another with --node-interface")
            return False
        self._report("address", None)
        return True

    async def leave(self) -> None:
        """Give up the certificate, so that its name is free again."""
        self.problems["removed"] = "this host has left"
        with suppress(TimeoutError):
            async with asyncio.timeout(INTRODUCTION_TIMEOUT):
                await self.exchange.with_all([statements.removal(self.identity.signer, self.identity.host.key)])

    async def apply(self) -> str | None:
        """Enforce the ledger, and save it. Returns what has failed. Cancelling the caller does not stop it."""
        return await asyncio.shield(self._apply())

    async def _apply(self) -> str | None:
        async with self._lock:
            if (digest := self.ledger.digest) != self._applied or self.problems.keys() & {"peers", "table", "file"}:
                await self._enforce()
                self._applied = digest
            return next((self.problems[cause] for cause in ("peers", "table", "file") if cause in self.problems), None)

    async def _enforce(self) -> None:
        identity, before, self._peers = self.identity, self._peers, self.identity.peers
        try:
            identity.save()
            self._report("file", None)
        except SwitchError as error:
            self._report("file", str(error))
        if not identity.is_member and "removed" not in self.problems:
            self._report("removed", removed(identity))
        self._write_table()
        gone = [host.name for host in set(before) - set(self._peers)]
        if gone:
            log.info("no longer in the cluster: %s", ", ".join(gone))
            self._resets = _RESET_ROUNDS
        await self._update_peers()
        self._router.trust_changed(gone)
        if gone:
            await self._reset_connections()

    def _write_table(self) -> None:
        if self.ledger.stage < ENFORCED:
            return
        hosts, is_new = (self.identity.host, *self._peers), self._table.trust.authority() is None
        try:
            if is_new:
                connections.note_carried(self._run_dir, self._addresses(self._peers))
            self._table.trust.put(self.ledger.authority.key, {host.address: host.name for host in hosts})
            self._report("table", None)
        except OSError as error:
            self._report("table", f"cannot write the members ({error.strerror}): free space in the run directory")
        if is_new:
            changes.wake(self._table.directory, HEAD)  # an admin signs its policies

    async def _update_peers(self) -> None:
        try:
            for address in await self.mesh.update_peers():
                self._router.start(self.mesh.probe(address))
            self._report("peers", None)
        except TunnelError as error:
            self._report("peers", f"cannot configure the tunnel: {error}")

    async def _reset_connections(self) -> None:
        members = {host.address for host in (self.identity.host, *self.identity.peers)}
        others = (host for host in self.ledger.certified() if host.key != self.identity.host.key)
        gone = self._addresses(others) - self._addresses(self.identity.peers)
        with suppress(OSError):
            left = await asyncio.to_thread(connections.reset_removed, self._run_dir, members, gone)
            # A switch that starts adopts its programs, and their connections, a moment later.
            self._resets = self._resets - 1 if left or gone else 0

    def _addresses(self, hosts: Iterable[Host]) -> set[str]:
        return {place.address for host in hosts if (place := self.ledger.endpoint(host.key))}

    def _report(self, cause: str, problem: str | None) -> None:
        if problem is None:
            self.problems.pop(cause, None)
        elif problem != self.problems.get(cause):
            self.problems[cause] = problem
            log.error("%s", problem)

    async def _maintain(self) -> None:
        turn: list[Host] = []
        while True:
            await asyncio.sleep(CHECK_INTERVAL)
            if not self.mesh.is_intact() or "tunnel" in self.problems:
                await self._repair()
            await self.announce()
            await self.apply()
            if self._resets > 0:
                await self._reset_connections()
            turn = turn or self.identity.peers
            if turn:
                self._router.start(self.mesh.probe(turn.pop().address))

    async def _repair(self) -> None:
        async with self._lock:
            if "tunnel" not in self.problems:
                log.warning("the tunnel's device, route or firewall rules have changed: setting them up again")
            try:
                await self.mesh.repair()
                self._report("tunnel", None)
            except TunnelError as error:
                self._report("tunnel", f"the tunnel is down: {error}")
            else:
                await self._update_peers()

    async def _keep_in_sync(self) -> None:
        waited = 0.0
        while True:
            await asyncio.sleep(RETRY_INTERVAL)
            waited, peers = waited + RETRY_INTERVAL, self.identity.peers
            down = [host for host in peers if self.mesh.states.get(host.address) == DOWN]
            if peers and (down or waited >= SYNC_INTERVAL):  # it may have moved, or not know of this host
                waited = 0.0
                await asyncio.gather(*map(self.exchange.with_one, {random.choice(down or peers), random.choice(peers)}))

    async def _serve(self, link: tls.Link) -> None:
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
        """The live members that this host cannot reach through the tunnel, and those that it calls outside it."""
        live = set(self._router.live_names())
        peers = [host for host in self.identity.peers if host.name in live]
        works = await asyncio.gather(*(self.mesh.probe(host.address) for host in peers))
        reals = {(row.host, row.real[0]) for row in self._table.all_services() if row.remote}
        reals |= {(host.name, place.address[0]) for host in peers if (place := self._table.relay(host.name))}
        return {
            "down": [host.name for host, is_up in zip(peers, works, strict=True) if not is_up],
            "clear": sorted(
                {
                    name
                    for name, address in reals
                    if name in self.ledger.members and not tunnel.is_tunnel_address(address)
                }
            ),
        }
