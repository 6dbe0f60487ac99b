"""How a router comes to have a certificate: from its file, as a founder, by a token, or by a cluster's conversion.

`trust init` publishes the authority in a record. Each member that sees one enrolls, and keeps that authority.
"""

from __future__ import annotations

import asyncio
import json
import logging
import os
from base64 import b64decode, b64encode
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from appswitch.cluster import token as token_text
from appswitch.cluster.ring import Ring
from appswitch.control import validation
from appswitch.control.errors import SwitchError
from appswitch.control.requests import ManageTrust
from appswitch.linux import wireguard
from appswitch.model import tunnel
from appswitch.switch import trust_file
from appswitch.switch.membership import FOUNDER, Membership
from appswitch.switch.router.secure import enrollment
from appswitch.switch.router.secure.commands import Commands
from appswitch.switch.router.secure.identity import Identity, load, new_keys, removed
from appswitch.switch.router.secure.member import SecureMember, Surroundings
from appswitch.switch.trust_file import TrustState
from appswitch.table.store import Table
from appswitch.table.trust import AUTHORITY, PROBLEMS, UNREACHED
from appswitch.trust import ledger, signing
from appswitch.trust.signing import Untrusted

log = logging.getLogger("appswitch.router")

#: Seconds between attempts to enroll.
_RETRY_INTERVAL = 3.0
_MAX_NAMED = 8
_NOT_SECURE = "this cluster is not secure: convert it with `appswitch trust init` and `appswitch trust enforce`"


class Trust:
    """`member` is None until this host has a certificate and a tunnel."""

    def __init__(self, settings: Membership, memory: str, table: Table, router: Surroundings) -> None:
        self._settings, self._memory, self._table, self._router = settings, memory, table, router
        self.member: SecureMember | None = None
        self._identity: Identity | None = None
        self._wildcard = ""
        self._problem: str | None = None
        self._converting = asyncio.Lock()

    @property
    def stage(self) -> int | None:
        return self.member.ledger.stage if self.member else None

    @property
    def enforced(self) -> SecureMember | None:
        return self.member if self.stage == ledger.ENFORCED else None

    def removal_error(self) -> str | None:
        """Return the error for its requests if this host was removed from the cluster."""
        return removed(self.member.identity) if self.member and not self.member.identity.is_member else None

    async def obtain(self, *, starting: bool) -> Ring | None:
        """Load or get this host's certificate, if it is to have one. Returns the keys that an admin has sent.

        Raises SwitchError.
        """
        settings, ring = self._settings, None
        if settings.enrollment == FOUNDER:
            self._identity = Identity.found(self._memory, self._keys(), settings.name)
            self._identity.ledger.add(ledger.advance(self._identity.require_admin("found"), ledger.ENFORCED))
            self._identity.save()
        elif settings.enrollment:
            token = token_text.decode(settings.enrollment)
            address, port = token.addresses[0]
            self._identity, ring = await enrollment.enroll(
                self._memory, self._keys(), settings.name, (address, tunnel.port_beside(port)), token.pin,
                {"token": token.secret},
            )  # fmt: skip
        else:
            self._identity = load(self._memory, settings)
        if self._identity is not None and self._identity.host.name != settings.name:
            raise SwitchError(
                f"this host is certified as {self._identity.host.name}: to rename it, run `appswitch leave`, and join "
                "again with a token"
            )
        if starting and self._identity is not None and not self._identity.is_member:
            raise SwitchError(removed(self._identity))
        return ring

    def _keys(self) -> TrustState:
        """Those of an earlier attempt in this cluster, or new ones. Raises SwitchError if it cannot have a tunnel."""
        if os.geteuid() != 0:
            raise SwitchError("a secure cluster needs root, to set up its WireGuard tunnel: start the switch with sudo")
        try:
            wireguard.check_tools()
        except wireguard.TunnelError as error:
            raise SwitchError(str(error)) from None
        stored = trust_file.load(self._memory)
        if stored is not None and stored.label == self._settings.label:
            return stored
        if stored is not None and stored.authority_secret and stored.others:
            raise SwitchError(
                f"{trust_file.path_beside(self._memory)} has the authority of the cluster {stored.label}, which would "
                f"be lost: to return to that cluster, restore {self._memory}; otherwise run `appswitch leave --force`"
            )
        return new_keys(self._settings.label)

    async def open(self, wildcard: str, *, wait: bool = True) -> None:
        """Bring the tunnel up, if this host has a certificate. Raises SwitchError."""
        self._wildcard = wildcard
        if self._identity is not None and self.member is None:
            member = SecureMember(self._identity, self._memory, self._settings.gossip_port, self._table, self._router)
            await member.open(wildcard, wait=wait)
            self.member = member

    async def watch(self) -> None:
        """Enroll as soon as a member has begun to convert the cluster."""
        loop, watcher, changed = asyncio.get_running_loop(), self._table.records.watch(AUTHORITY), asyncio.Event()

        def on_change() -> None:
            watcher.clear()
            changed.set()

        loop.add_reader(watcher.fd, on_change)
        try:
            while self.member is None:
                changed.clear()
                if not await self._enroll():
                    await changed.wait()
                elif self.member is None:
                    await asyncio.sleep(_RETRY_INTERVAL)
        finally:
            loop.remove_reader(watcher.fd)
            watcher.close()

    def _offers(self) -> list[tuple[str, bytes, tuple[str, int]]]:
        found = []
        for host, _, value in self._table.records.of_kind(AUTHORITY):
            match value:
                case [bytes(pin), str(address), int(port), *_] if host and 0 < port < 1 << 16:
                    found.append((host, pin, (address, port)))
        return found

    async def _enroll(self) -> bool:
        """Returns whether there was an admin to ask."""
        async with self._converting:
            if self.member is not None or not (offers := self._offers()):
                return False
            _, pin, admin = min(offers)
            try:
                if self._identity is None:
                    proof, name = {"key": enrollment.proof_of(self._router.ring.secret)}, self._settings.name
                    self._identity, _ = await enrollment.enroll(self._memory, self._keys(), name, admin, pin, proof)
                await self.open(self._wildcard)
                self._problem = None
                self._router.trust_changed([])
            except SwitchError as error:
                if str(error) != self._problem:
                    log.error("this host cannot enroll: %s", error)
                self._problem = str(error)
            self.publish()
            return True

    def publish(self) -> None:
        """Keep this host's records current: what has failed, and during a conversion where to enroll."""
        member, records = self.member, self._table.records
        problems = self._problems_of(member) if member else [self._problem] if self._problem else []
        offer, unreached = None, member.unreached()[:_MAX_NAMED] if member else []
        if member and member.identity.admin and member.ledger.stage < ledger.ENFORCED:
            port = tunnel.port_beside(self._settings.gossip_port)
            offer = [member.ledger.authority.pin, self._router.here.address, port]
        with suppress(OSError):  # the next call retries
            for kind, value in ((PROBLEMS, problems or None), (AUTHORITY, offer), (UNREACHED, unreached or None)):
                if records.get(kind, "") != value:
                    records.put(kind, "", value)

    def _problems_of(self, member: SecureMember) -> list[str]:
        found, name = [*member.problems.values()], self._settings.name
        if member.ledger.stage == ledger.ENCRYPTING:
            found.append(
                "the conversion to a secure cluster is not complete: run `appswitch trust enforce` on the admin"
            )
        if rivals := [host for host, pin, _ in self._offers() if pin != member.ledger.authority.pin]:
            found.append(
                f"{rivals[0]} has run `trust init` too, and has another authority: keep one of the two, and on the "
                "hosts of the other run `appswitch leave --force`, then join again"
            )
        records = self._table.records.of_kind(UNREACHED)
        if callers := [host for host, _, names in records if host and isinstance(names, list) and name in names]:
            found.append(
                f"{', '.join(callers[:_MAX_NAMED])} cannot reach this host through the tunnel: in its firewall, open "
                f"TCP and UDP port {tunnel.port_beside(self._settings.gossip_port)}, and all input on {tunnel.DEVICES}"
            )
        return found

    async def answer(self, message: Mapping[str, Any], names: list[str]) -> dict[str, Any]:
        """The reply to a client. `names`: of the members that have not left."""
        try:
            request = validation.parse({**message, "op": ManageTrust.op})  # a released supervisor may omit `op`
            assert isinstance(request, ManageTrust)
            if request.action == "init":
                await self._init()
                return {"ok": True, "result": None}
            if self.member is None:
                raise SwitchError(self._problem or _NOT_SECURE)
            if not self.member.identity.is_member:
                raise SwitchError(removed(self.member.identity))
            own = self._router.here.address, self._settings.gossip_port
            unenrolled = [name for name in names if name not in self.member.ledger.members]
            commands = Commands(self.member, self._settings.label, self._table.directory)
            return {"ok": True, "result": await commands.answer(request, own, unenrolled)}
        except (SwitchError, Untrusted) as error:
            return {"ok": False, "error": str(error)}

    async def _init(self) -> None:
        async with self._converting:
            if self._identity is None:
                if offers := self._offers():
                    raise SwitchError(f"{offers[0][0]} has begun to convert this cluster: see `appswitch trust` there")
                identity = Identity.found(self._memory, self._keys(), self._settings.name)
                identity.save()
                self._identity = identity
            self._identity.require_admin("convert the cluster, which has an authority already")
            await self.open(self._wildcard)
            self.publish()

    # Requests that change another host

    def sign(self, host: str, uid: int | None, request: Mapping[str, Any]) -> str | None:
        """None if no signature is needed. Raises Untrusted if this host may not ask."""
        if (member := self.enforced) is None:
            return None
        admin = member.identity.require_admin("stop, drain or tag on other hosts")
        return b64encode(admin.sign(signing.REQUEST, _summary(member.key_of(host), uid, request))).decode()

    def is_authorized(self, uid: int | None, request: Mapping[str, Any], signature: object) -> bool:
        if (member := self.enforced) is None:
            return True
        try:
            raw = b64decode(str(signature))
        except ValueError:
            return False
        summary = _summary(member.identity.host.key, uid, request)
        return signing.is_signed(member.ledger.authority.key, signing.REQUEST, summary, raw)


def _summary(key: bytes | None, uid: int | None, request: Mapping[str, Any]) -> bytes:
    return json.dumps([key and key.hex(), uid, request], sort_keys=True).encode()
