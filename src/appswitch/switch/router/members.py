"""The router's view of the cluster's members: those that gossip knows, and those missing since this host restarted.

It writes the member list into the service table, and has the supervisor save the addresses needed to rejoin.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import replace

from appswitch.channel import messages
from appswitch.cluster.mirror import Mirror
from appswitch.gossip.member import Member, MemberState
from appswitch.gossip.node import Node
from appswitch.model import tunnel
from appswitch.switch.member_list import MemberList
from appswitch.switch.membership import Address, Membership
from appswitch.switch.router import absent_members
from appswitch.switch.router.secure.trust import Trust
from appswitch.table.store import Table

#: The maximum number of addresses that the supervisor saves as seeds.
_MAX_SAVED_ADDRESSES = 8


class Members:
    """The member list. `save` sends the supervisor what must survive a restart. The router sets `node`."""

    node: Node

    def __init__(
        self,
        settings: Membership,
        table: Table,
        mirror: Mirror,
        trust: Trust,
        save: Callable[[messages.MembersChanged], None],
    ) -> None:
        self._own_name, self._mirror, self._trust, self._save = settings.name, mirror, trust, save
        self.listing = MemberList(table, settings.name)
        self.listing.tunnel_of = lambda name: trust.member.describe(name) if trust.member else None
        self._saved_addresses: list[Address] = []
        self._saved_peers = list(settings.peers)
        self.absent = absent_members.AbsentMembers(table.records, self._saved_peers)
        #: Whether members that have not answered since the start are already listed as failed.
        self.lists_absent = False

    def all(self) -> list[Member]:
        """Return the members that gossip knows and, marked as failed, those not found since the start."""
        gossiped = self.node.members()
        return gossiped + self._missing(gossiped) if self.lists_absent else gossiped

    def others(self) -> list[Member]:
        """Return the other members that are alive."""
        return [member for member in self.node.members() if member.name != self._own_name and member.reachable]

    def addresses(self, members: Iterable[Member] | None = None) -> list[Address]:
        """Return the addresses outside any tunnel of `members`, by default of all other live ones."""
        members = self.others() if members is None else members
        if secure := self._trust.enforced:
            return secure.outer_addresses([member.name for member in members])
        if self._trust.member:  # during a conversion to a secure cluster, some already gossip in the tunnel
            members = [member for member in members if not tunnel.is_tunnel_address(member.address)]
        return [(member.address, member.port) for member in members]

    def write(self, foreign: Iterable[Member]) -> None:
        """Update the table and the saved addresses. `foreign` are the members of a Serf cluster."""
        self.listing.write(self.all(), self._mirror, foreign)
        live, gossiped = self.addresses()[:_MAX_SAVED_ADDRESSES], self.node.members()
        standby = {
            member.name
            for member in gossiped
            if member.state == MemberState.LEFT and self._mirror.last_seen(member.name).standby
        }
        self.absent.report_standby(standby - {self._own_name})
        peers = absent_members.to_save(gossiped + self._missing(gossiped), self._own_name, standby)
        if (live and set(live) != set(self._saved_addresses)) or peers != self._saved_peers:
            self._saved_addresses, self._saved_peers = live, peers
            self._save(messages.MembersChanged(live, peers))

    def _missing(self, known: list[Member]) -> list[Member]:
        """Return the absent members. In a secure cluster, only certified ones count, at their tunnel addresses."""
        secure, absent = self._trust.enforced, self.absent.as_failed(known, self.node.departed())
        if secure is None:
            return absent
        hosts = secure.ledger.members
        return [replace(member, address=hosts[member.name].address) for member in absent if member.name in hosts]
