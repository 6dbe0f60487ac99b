"""The router's view of the cluster's members: those that gossip knows, and those missing since this host restarted.

It writes the member list into the service table, and has the supervisor save the addresses needed to rejoin.

Gossip introduces only live members, so commands for all hosts would overlook the *absent* ones: those saved before the
restart and not seen since. A host is on *standby* if its switch has left the cluster while its programs still run.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress

from appswitch.channel import messages
from appswitch.cluster.member_list import MemberList
from appswitch.cluster.mirror import Mirror
from appswitch.gossip.member import Member, MemberState
from appswitch.gossip.node import Node
from appswitch.router.extension import ClusterNetwork
from appswitch.router.membership import MAX_PEERS, Address, Membership
from appswitch.table.cluster.records import STANDBY
from appswitch.table.store import Table

#: The maximum number of addresses that the supervisor saves for rejoining.
_MAX_SAVED_ADDRESSES = 8
#: The key of the replicated `STANDBY` record that lists other members.
_OTHERS_KEY = "others"


class Members:
    """The member list. `save` sends the supervisor what must survive a restart. The router sets `node`."""

    node: Node

    def __init__(
        self,
        settings: Membership,
        table: Table,
        mirror: Mirror,
        network: ClusterNetwork,
        save: Callable[[messages.MembersChanged], None],
    ) -> None:
        self._own_name = settings.name
        self._mirror = mirror
        self._network = network
        self._save = save
        self._records = table.records
        self.listing = MemberList(table, settings.name)
        self.listing.tunnel_of = network.describe_tunnel
        self._saved_addresses: list[Address] = []
        self._saved_peers = list(settings.peers)
        self._absent = [Member(*peer, MemberState.DEAD, incarnation=0) for peer in settings.peers]
        #: Whether `all` includes the absent members yet. After a restart of only the router, they get time to answer.
        self.lists_absent = False

    def all(self) -> list[Member]:
        """Return the members that gossip knows and, marked as failed, the absent ones."""
        gossiped = self.node.members()
        return gossiped + self._still_absent(gossiped) if self.lists_absent else gossiped

    def others(self) -> list[Member]:
        """Return the other members that are alive."""
        return [member for member in self.node.members() if member.name != self._own_name and member.reachable]

    def gone(self) -> list[Member]:
        """Return the members that have failed or left, or have not been seen since this router started."""
        gossiped = self.node.members()
        return [member for member in gossiped + self._still_absent(gossiped) if not member.reachable]

    def addresses(self, members: Iterable[Member]) -> list[Address]:
        """Return the addresses of these members outside any WireGuard tunnel."""
        return self._network.outer_addresses(members)

    def write(self, serf_members: Iterable[Member]) -> None:
        """Update the table. Save the live members' addresses, and all members but those that have left for good."""
        self.listing.write(self.all(), self._mirror, serf_members)
        live = self.addresses(self.others())[:_MAX_SAVED_ADDRESSES]
        gossiped = self.node.members()
        left = {member.name for member in gossiped if member.state == MemberState.LEFT}
        standby = {name for name in left if self._mirror.last_seen(name).standby}
        self._report_standby(standby - {self._own_name})
        omitted = (left - standby) | {self._own_name}
        kept = [member for member in gossiped + self._still_absent(gossiped) if member.name not in omitted]
        peers = sorted((member.name, member.address, member.port) for member in kept)[:MAX_PEERS]
        if (live and set(live) != set(self._saved_addresses)) or peers != self._saved_peers:
            self._saved_addresses = live
            self._saved_peers = peers
            self._save(messages.MembersChanged(live, peers))

    def _report_standby(self, names: Iterable[str]) -> None:
        """Publish which members are on standby, for the benefit of hosts that restart later."""
        report = sorted(names)[:MAX_PEERS] or None
        if report != self._records.get(STANDBY, _OTHERS_KEY):
            with suppress(OSError):  # the next call retries
                self._records.put(STANDBY, _OTHERS_KEY, report)

    def forget_absent(self) -> None:
        self._absent = []

    def _still_absent(self, known: list[Member]) -> list[Member]:
        """Return the absent members that are not among `known`. One that has left counts only while on standby."""
        if not self._absent:
            return []
        # A host that was renamed is recognized by its address.
        names = {member.name for member in known}
        addresses = {(member.address, member.port) for member in known}
        self._absent = [
            member
            for member in self._absent
            if member.name not in names and (member.address, member.port) not in addresses
        ]
        on_standby = [record.value for record in self._records.of_kind(STANDBY) if isinstance(record.value, list)]
        absent = [
            member
            for member in self._absent
            if member.name not in self.node.departed() or any(member.name in listed for listed in on_standby)
        ]
        return self._network.locate(absent)
