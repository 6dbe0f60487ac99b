"""Attaches secure clusters to the router. cluster/router/extension.py says when each method is called.

Every router has this, because any cluster may be converted while it runs. A conversion has *stages*: first the
programs' traffic moves into the tunnel, and then gossip does too, after which trust is *enforced*. Until then, the
checks are those of a cluster with a shared key. `TunnelNetwork` tells the router which addresses to use at each stage.
"""

import json
import os
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Any

from appswitch.cluster.gossip.member import Member
from appswitch.cluster.ring import Ring
from appswitch.cluster.router import membership
from appswitch.cluster.router.extension import ClusterNetwork, ClusterSecurity, SecurityContext
from appswitch.cluster.router.membership import Address
from appswitch.control.channel import messages
from appswitch.control.errors import SwitchError
from appswitch.features.secure.router.member import SecureMember
from appswitch.features.secure.router.reenrollment import Reenrollment
from appswitch.features.secure.router.reservations import Reservations
from appswitch.features.secure.router.trust import Trust
from appswitch.features.secure.supervisor import policy_signatures
from appswitch.features.secure.trust import signing
from appswitch.features.secure.trust.ledger import ENCRYPTING
from appswitch.features.secure.trust.row_signatures import RowSignatures
from appswitch.features.secure.trust.signing import Untrusted
from appswitch.model.secure import tunnel
from appswitch.table.cluster.trust import CLONED, DEPARTURE, REQUESTED, RETURNED


class CertificateSecurity(ClusterSecurity):
    """Admits the hosts that the cluster's authority has certified, and lets only admins change other hosts."""

    network: TunnelNetwork

    def __init__(self, context: SecurityContext) -> None:
        super().__init__(context)
        self._trust = Trust(context.settings, context.membership_path, context.table, context.router)
        self._reservations = Reservations(
            context.table, context.mirror, context.membership_path, context.settings.label
        )
        self._reenrollment = Reenrollment(context.settings.join_token, self._trust.enroll_with, context.router)
        self._is_leaving_for_good = False
        self.network = TunnelNetwork(self._trust)

    # Starting

    def prepare(self) -> None:
        if self._context.settings.secure:  # programs may run while this host waits for an address
            self._reservations.restore(starting=self._context.starting)

    async def obtain_credentials(self) -> Ring | None:
        return await self._trust.obtain(starting=self._context.starting)

    async def open(self, wildcard: str) -> None:
        starting = self._context.starting
        await self._trust.open(wildcard, wait=starting)
        if (member := self._trust.enforced) is None:
            return
        if starting and (error := self.removal_error()):
            raise SwitchError(error)
        self._reservations.restore(starting=starting)
        self.network.gossiping_member = member

    def start_tasks(self) -> None:
        self._context.router.spawn(self._trust.watch())
        if self._trust.member is not None and self._reservations.is_active:
            self._context.router.spawn(self._reservations.run(self._trust.member))
        if (member := self._trust.enforced) is not None:
            self._context.router.spawn(self._reenrollment.watch(member))

    # Admitting, signing and verifying

    def has_certificate(self) -> bool:
        return self._trust.member is not None

    def removal_error(self) -> str | None:
        return self._trust.removal_error()

    async def use_token(self, token: str) -> bool:
        return await self._reenrollment.use_token(self._trust.enforced, token)

    def admits(self, name: str, address: str) -> bool:
        member = self.network.gossiping_member
        return member is None or member.admits(name, address)

    def sign_rows(self, on_forged: Callable[[str, bytes], None]) -> None:
        member = self.network.gossiping_member
        assert member is not None
        replica = self._context.mirror.replica
        replica.signatures = RowSignatures(member.identity.signer, member.key_of, on_forged)
        replica.starts = member.ledger.announcements(member.identity.host.key)

    def verify_policy(self, authority: bytes, id_: str, proof: bytes) -> bool:
        return policy_signatures.is_valid(authority, id_, proof)

    def sign_request(self, host: str, uid: int | None, request: Mapping[str, Any]) -> str | None:
        if (member := self._trust.enforced) is None:
            return None
        try:
            admin = member.identity.require_admin("stop, drain or tag on other hosts")
        except Untrusted as error:
            raise SwitchError(str(error)) from None
        return b64encode(admin.sign(signing.REQUEST, _signed_payload(member.key_of(host), uid, request))).decode()

    def verify_request(self, uid: int | None, request: Mapping[str, Any], signature: object) -> bool:
        if (member := self._trust.enforced) is None:
            return True
        try:
            raw = b64decode(str(signature))
        except ValueError:
            return False
        payload = _signed_payload(member.identity.host.key, uid, request)
        return signing.is_signed(member.ledger.authority.key, signing.REQUEST, payload, raw)

    # Events and commands

    def on_address_change(self) -> None:
        if self._trust.member is not None:
            self._context.router.spawn(self._trust.member.announce())

    def on_table_change(self) -> None:
        if self._trust.member is not None:
            self._trust.member.adjust_soon()  # the tunnel's firewall may have to admit a new listener

    def publish_status(self) -> None:
        self._trust.publish()

    async def answer_trust(self, request: Mapping[str, Any], names: list[str]) -> dict[str, Any]:
        return await self._trust.answer(request, names)

    async def release_reservations(self, request: messages.Release) -> dict[str, Any]:
        return await self._reservations.release(self._trust.member, request)

    # Stopping

    async def before_leaving(self) -> None:
        member = self._trust.member
        self._is_leaving_for_good = self._context.table.records.get(DEPARTURE, "") == REQUESTED
        if member is not None and self._reservations.is_active and not self._is_leaving_for_good:
            await self._reservations.update(member)

    def has_running_clone(self) -> bool:
        return self._trust.member is not None and self._trust.member.clones.has_seen_running

    async def after_leaving(self) -> None:
        """Give up the certificate unless another machine may have it too, and record the outcome for the supervisor."""
        member = self._trust.member
        path = self._context.membership_path
        if member is None or not self._is_leaving_for_good or os.path.lexists(path):
            return
        if self.has_running_clone() or self._context.settings.machine not in ("", membership.machine_digest(path)):
            outcome: str | None = CLONED
        else:
            outcome = RETURNED if await member.leave() else None
        with suppress(OSError):  # the run directory is full
            self._context.table.records.put(DEPARTURE, "", outcome)


def _signed_payload(host_key: bytes | None, uid: int | None, request: Mapping[str, Any]) -> bytes:
    return json.dumps([host_key and host_key.hex(), uid, request], sort_keys=True).encode()


class TunnelNetwork(ClusterNetwork):
    """Follows the stage of `trust`. A host without a certificate uses the addresses of a cluster with a shared key."""

    def __init__(self, trust: Trust) -> None:
        self._trust = trust
        #: Set if trust was enforced when this router started, so that gossip runs inside the tunnel.
        self.gossiping_member: SecureMember | None = None

    def gossip_address(self) -> str | None:
        return self.gossiping_member.identity.host.address if self.gossiping_member else None

    def traffic_address(self) -> str | None:
        member = self._trust.member
        return member.identity.host.address if member and member.ledger.stage >= ENCRYPTING else None

    def needs_restart(self) -> bool:
        return self._trust.enforced is not None and self.gossiping_member is None

    def seeds(self, given: list[Address]) -> list[Address]:
        return self.gossiping_member.seeds() if self.gossiping_member else given

    async def find_members_at(self, seed: Address) -> bool:
        return self.gossiping_member is None or await self.gossiping_member.find_members_at(seed)

    def outer_addresses(self, members: Iterable[Member]) -> list[Address]:
        if secure := self._trust.enforced:
            return secure.outer_addresses([member.name for member in members])
        if self._trust.member:  # during a conversion to a secure cluster, some already gossip in the tunnel
            network = self._trust.member.ledger.authority.network
            members = [member for member in members if not tunnel.is_tunnel_address(member.address, network)]
        return super().outer_addresses(members)

    def locate(self, absent: list[Member]) -> list[Member]:
        if (secure := self._trust.enforced) is None:
            return absent
        hosts = secure.ledger.members  # only certified hosts count, at their tunnel addresses
        return [replace(member, address=hosts[member.name].address) for member in absent if member.name in hosts]

    def describe_tunnels(self) -> dict[str, dict[str, Any] | None]:
        member = self._trust.member
        return {name: member.describe(name) for name in member.ledger.members} if member else {}
