"""Tells the router which addresses to use as a cluster's traffic, and then its gossip, move into the tunnel."""

from collections.abc import Iterable
from dataclasses import replace
from typing import Any

from appswitch.cluster.gossip.member import Member
from appswitch.cluster.router.extension import ClusterNetwork
from appswitch.cluster.router.membership import Address
from appswitch.features.secure.router.member import SecureMember
from appswitch.features.secure.router.trust import Trust
from appswitch.features.secure.trust.ledger import ENCRYPTING
from appswitch.model.secure import tunnel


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
