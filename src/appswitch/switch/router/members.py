"""The cluster's members as the router sees them: for its own use, for the table, and to find them after a restart."""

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

#: Addresses that the supervisor saves.
_REMEMBERED = 8


class Members:
    """`save` passes what must survive a restart to the supervisor."""

    node: Node

    def __init__(
        self,
        settings: Membership,
        table: Table,
        mirror: Mirror,
        trust: Trust,
        save: Callable[[messages.MembersChanged], None],
    ) -> None:
        self._own, self._mirror, self._trust, self._save = settings.name, mirror, trust, save
        self.listing = MemberList(table, settings.name, table.directory)
        self.listing.tunnel_of = lambda name: trust.member.describe(name) if trust.member else None
        self._saved_addresses: list[Address] = []
        self._saved_peers = list(settings.peers)
        self.absent = absent_members.AbsentMembers(table.records, self._saved_peers)
        #: Whether members that have not answered since the start count as failed yet.
        self.lists_absent = False

    def all(self) -> list[Member]:
        """Those that gossip knows, and as failed those that it has not found since the start."""
        known = self.node.members()
        return known + self._missing(known) if self.lists_absent else known

    def others(self) -> list[Member]:
        """The live ones."""
        return [member for member in self.node.members() if member.name != self._own and member.reachable]

    def addresses(self, members: Iterable[Member] | None = None) -> list[Address]:
        """Where these, or all live ones, are outside any tunnel."""
        members = self.others() if members is None else members
        if secure := self._trust.enforced:
            return secure.outer_addresses([member.name for member in members])
        if self._trust.member:  # during a conversion, some gossip in the tunnel already
            members = [member for member in members if not tunnel.is_tunnel_address(member.address)]
        return [(member.address, member.port) for member in members]

    def write(self, foreign: Iterable[Member]) -> None:
        """Bring the table and the saved addresses up to date. `foreign`: Serf's members."""
        self.listing.write(self.all(), self._mirror, foreign)
        live, known = self.addresses()[:_REMEMBERED], self.node.members()
        standby = {
            one.name for one in known if one.state == MemberState.LEFT and self._mirror.last_seen(one.name).standby
        }
        self.absent.report_standby(standby - {self._own})
        peers = absent_members.to_save(known + self._missing(known), self._own, standby)
        if (live and set(live) != set(self._saved_addresses)) or peers != self._saved_peers:
            self._saved_addresses, self._saved_peers = live, peers
            self._save(messages.MembersChanged(live, peers))

    def _missing(self, known: list[Member]) -> list[Member]:
        secure, absent = self._trust.enforced, self.absent.as_failed(known, self.node.departed())
        if secure is None:
            return absent
        hosts = secure.ledger.members
        return [replace(one, address=hosts[one.name].address) for one in absent if one.name in hosts]
