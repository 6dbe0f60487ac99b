"""Obtains this host's certificate, and handles `appswitch trust`.

The certificate is loaded from the trust file, self-issued by the cluster's founder, requested with a join token, or
requested during a *conversion* of an existing cluster. A conversion starts with `trust init`, which publishes the
authority in a replicated record. Each member that sees such an offer enrolls, and then stays with that authority.
An *admin* host has the authority's key. The *ledger* is the set of signed statements about who is a member.
"""

import asyncio
import logging
import os
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, NamedTuple

from appswitch.cluster import token as token_text
from appswitch.cluster.ring import Ring
from appswitch.cluster.router.extension import RouterInterface
from appswitch.cluster.router.membership import FOUNDER, NO_ADDRESS_PROBLEM, Membership
from appswitch.control import validation
from appswitch.control.errors import SwitchError
from appswitch.control.requests import ManageTrust
from appswitch.features.secure.files import identity_files, trust_file
from appswitch.features.secure.files.trust_file import TrustState
from appswitch.features.secure.router import enrollment
from appswitch.features.secure.router.auditing import describe_caller
from appswitch.features.secure.router.commands import Commands
from appswitch.features.secure.router.identity import HostCredentials, load, new_keys, removal_message
from appswitch.features.secure.router.member import SecureMember
from appswitch.features.secure.router.rotation import AuthorityRotation
from appswitch.features.secure.router.upkeep import AdminUpkeep
from appswitch.features.secure.trust import ledger
from appswitch.features.secure.trust.signing import Untrusted
from appswitch.linux.network import wireguard
from appswitch.model.secure import tunnel, tunnel_health
from appswitch.table.cluster.trust import AUTHORITY, FAILURES, PROBLEMS
from appswitch.table.store import Table

log = logging.getLogger("appswitch.router")

#: Seconds between attempts to enroll.
_RETRY_INTERVAL = 3.0
_MAX_NAMES_LISTED = 8
_NOT_SECURE = "this cluster is not secure: convert it with `appswitch trust init` and `appswitch trust enforce`"


class _Offer(NamedTuple):
    """An admin host's offer to enroll the other hosts."""

    host: str
    pin: bytes  # the hash of the authority's certificate
    tls_address: tuple[str, int]


class Trust:
    """This host's security state. `member` is None until the host has a certificate and a tunnel."""

    def __init__(self, settings: Membership, membership_path: str, table: Table, router: RouterInterface) -> None:
        self._settings = settings
        self._membership_path = membership_path
        self._table = table
        self._router = router
        self.member: SecureMember | None = None
        self._identity: HostCredentials | None = None
        self._wildcard = ""
        self._problem: str | None = None
        self._conversion_lock = asyncio.Lock()
        self._commands: Commands | None = None
        self._upkeep: AdminUpkeep | None = None

    @property
    def stage(self) -> int | None:
        """The stage of the conversion (see features/secure/trust/ledger.py), or None without a certificate."""
        return self.member.ledger.stage if self.member else None

    @property
    def enforced(self) -> SecureMember | None:
        """The member if the cluster is fully secure, otherwise None."""
        return self.member if self.stage == ledger.ENFORCED else None

    def removal_error(self) -> str | None:
        """Return an error message if this host was removed from the cluster."""
        return removal_message(self.member.identity) if self.member and not self.member.identity.is_member else None

    async def obtain(self, *, starting: bool) -> Ring | None:
        """Load or request any certificate that this host needs, or raise SwitchError. Return any key ring received."""
        settings = self._settings
        ring = None
        if settings.enrollment == FOUNDER:
            self._identity = HostCredentials.create_authority(*self._keys_for_join(), settings.name)
            self._identity.ledger.add(ledger.stage_statement(self._identity.require_admin("found"), ledger.ENFORCED))
            self._identity.save()
        elif settings.enrollment:  # a join token
            self._identity, ring = await self.enroll_with(settings.enrollment)
        else:
            identity_files.commit(self._membership_path)  # in case a crash has interrupted that
            self._identity = load(self._membership_path, settings)
        if self._identity is not None and self._identity.host.name != settings.name:
            raise SwitchError(
                f"this host is certified as {self._identity.host.name}: to rename it, run `appswitch leave`, and join "
                "again with a token"
            )
        if starting and self._identity is not None and not self._identity.is_member:
            raise SwitchError(removal_message(self._identity))
        return ring

    async def enroll_with(self, text: str) -> tuple[HostCredentials, Ring]:
        """Request and save a certificate with a join token. Return it with the key ring, or raise SwitchError."""
        token = token_text.decode(text)
        address, port = token.addresses[0]
        admin = (address, tunnel.port_beside(port))
        proof = {"token": token.secret}
        return await enrollment.enroll(*self._keys_for_join(), self._settings.name, admin, token.pin, proof)

    def _keys_for_join(self) -> tuple[str, TrustState]:
        """Return the path beside which to save a new identity without replacing an existing one, and its keys."""
        keys = self._host_keys()
        path = identity_files.path_for_join(self._membership_path)
        earlier = None if keys.authority else trust_file.load(path)
        is_secure = self._settings.secure or self.member is not None  # the settings are those of this router's start
        if is_secure and keys.is_removed:  # only a host that was removed for its absence returns by itself
            if not (former := HostCredentials(self._membership_path, keys)).is_removed_for_absence:
                raise SwitchError(removal_message(former))
            staged = trust_file.load(path)
            earlier = staged if staged and staged.secret != keys.secret else None
            keys = new_keys(keys.label)
        return path, earlier if earlier is not None and earlier.label == keys.label else keys

    def _host_keys(self) -> TrustState:
        """Return the keys of an earlier attempt in this cluster, or new ones. Raises SwitchError if it cannot join."""
        if os.geteuid() != 0:
            raise SwitchError("a secure cluster needs root, to set up its WireGuard tunnel: start the switch with sudo")
        try:
            wireguard.check_tools()
        except wireguard.TunnelError as error:
            raise SwitchError(str(error)) from None
        stored = trust_file.load(self._membership_path)
        if stored is not None and stored.label == self._settings.label:
            return stored
        if stored is not None and stored.authority_secret and stored.others:
            raise SwitchError(
                f"{trust_file.path_beside(self._membership_path)} has the authority of the cluster {stored.label}, "
                f"which would be lost: to return to that cluster, restore {self._membership_path}; otherwise run "
                "`appswitch leave --force`"
            )
        return new_keys(self._settings.label)

    async def open(self, wildcard: str, *, wait: bool = True) -> None:
        """Bring the tunnel up, if this host has a certificate. Raises SwitchError on failure."""
        self._wildcard = wildcard
        if self._identity is not None and self.member is None:
            member = SecureMember(
                self._identity, self._membership_path, self._settings.gossip_port, self._table, self._router
            )
            await member.open(wildcard, wait=wait)
            self.member = member
            rotation = AuthorityRotation(member, self._settings.label, self._table, self._router)
            rotation.withdraw()
            self._commands = Commands(
                member, self._settings.label, self._table.directory, self._membership_path, rotation
            )
            self._upkeep = AdminUpkeep(member, self._router)
            self._router.spawn(self._upkeep.watch_absences())
            self._router.spawn(self._upkeep.keep_compact())

    async def watch(self) -> None:
        """Wait until another member starts to convert the cluster, and then enroll."""
        loop = asyncio.get_running_loop()
        watcher = self._table.records.watch(AUTHORITY)
        changed = asyncio.Event()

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

    def _offers(self) -> list[_Offer]:
        """Return the offers of all other hosts."""
        offers = []
        for host, _, value in self._table.records.of_kind(AUTHORITY):
            match value:
                case [bytes(pin), str(address), int(port), *_] if host and 0 < port < 1 << 16:  # "" is this host
                    offers.append(_Offer(host, pin, (address, port)))
        return offers

    async def _enroll(self) -> bool:
        """Try to enroll with an admin that offers it. Return whether there was one."""
        async with self._conversion_lock:
            if self.member is not None or not (offers := self._offers()):
                return False
            _, pin, admin = min(offers)
            try:
                if self._identity is None:
                    proof = {"key": enrollment.proof_of(self._router.ring.secret)}
                    name = self._settings.name
                    self._identity, _ = await enrollment.enroll(
                        self._membership_path, self._host_keys(), name, admin, pin, proof
                    )
                await self.open(self._wildcard)
                self._problem = None
                self._router.on_trust_changed([])
            except SwitchError as error:
                if str(error) != self._problem:
                    log.error("this host cannot enroll: %s", error)
                self._problem = str(error)
            self.publish()
            return True

    def publish(self) -> None:
        """Update this host's records: its problems, its unreachable members, and its offer during a conversion."""
        member = self.member
        records = self._table.records
        problems = [self._problem] if self._problem else []
        failures: dict[str, str] = {}
        offer = None
        if member:
            problems = self._problems_of(member)
            failures = dict(sorted(member.tunnels.failures().items())[:_MAX_NAMES_LISTED])
            if member.identity.admin and member.ledger.stage < ledger.ENFORCED:
                port = tunnel.port_beside(self._settings.gossip_port)
                offer = [member.ledger.authority.pin, self._router.here.address, port]
        values = {
            PROBLEMS: problems or None,
            AUTHORITY: offer,
            FAILURES: failures or None,
        }
        with suppress(OSError):  # the next call retries
            for kind, value in values.items():
                if records.get(kind, "") != value:
                    records.put(kind, "", value)

    def _problems_of(self, member: SecureMember) -> list[str]:
        problems = [*member.problems.values()]
        name = self._settings.name
        problems += self._upkeep.problems.values() if self._upkeep else ()
        if member.ledger.stage >= ledger.ENCRYPTING and not self._router.here.address:
            problems.append(NO_ADDRESS_PROBLEM)  # the supervisor knows only the tunnel's address, which stays
        if member.identity.is_rotating:
            problems.append("the replacement of the authority is not complete: repeat `appswitch trust rotate`")
        if member.ledger.stage == ledger.ENCRYPTING:
            problems.append(
                "the conversion to a secure cluster is not complete: run `appswitch trust enforce` on the admin"
            )
        if rivals := [offer.host for offer in self._offers() if offer.pin != member.ledger.authority.pin]:
            problems.append(
                f"{rivals[0]} has run `trust init` too, and has another authority: keep one of the two, and on the "
                "hosts of the other run `appswitch leave --force`, then join again"
            )
        reports = {
            host: failures.get(name)
            for host, _, failures in self._table.records.of_kind(FAILURES)
            if host and isinstance(failures, dict)
        }
        problems += tunnel_health.describe_reports(reports, tunnel.port_beside(self._settings.gossip_port))
        return problems

    async def answer(self, message: Mapping[str, Any], names: list[str]) -> dict[str, Any]:
        """Handle a `ManageTrust` request and return the reply. `names` are the members that have not left."""
        try:
            request = validation.parse(dict(message))
            assert isinstance(request, ManageTrust)
            if request.action == "init":
                await self._init()
                return {"ok": True, "result": None}
            if self.member is None or self._commands is None:
                raise SwitchError(self._problem or _NOT_SECURE)
            if not self.member.identity.is_member:
                raise SwitchError(removal_message(self.member.identity))
            own_address = self._router.here.address, self._settings.gossip_port
            unenrolled = [name for name in names if name not in self.member.ledger.members]
            user = await asyncio.to_thread(describe_caller, message.get("caller"))
            result = await self._commands.answer(request, user, own_address, unenrolled)
            self.publish()
            return {"ok": True, "result": result}
        except (SwitchError, Untrusted) as error:
            return {"ok": False, "error": str(error)}

    async def _init(self) -> None:
        """Start the conversion for `trust init`: create the authority, with this host as its admin."""
        async with self._conversion_lock:
            if self._identity is None:
                if offers := self._offers():
                    raise SwitchError(
                        f"{offers[0].host} has begun to convert this cluster: see `appswitch trust` there"
                    )
                identity = HostCredentials.create_authority(
                    self._membership_path, self._host_keys(), self._settings.name
                )
                identity.save()
                self._identity = identity
            self._identity.require_admin("convert the cluster, which has an authority already")
            await self.open(self._wildcard)
            self.publish()
