"""The router's view of the cluster's members: those that gossip knows, and those that it still looks for.

It writes the member list into the service table, and has the supervisor save the addresses needed to rejoin.

Gossip introduces only live members, so commands for all hosts would overlook the *absent* ones: those saved before the
restart and not seen since. A host is on *standby* if its switch has left the cluster while its programs still run.
"""

import logging
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from itertools import islice
from typing import NamedTuple

from appswitch.cluster.absent_hosts import MAX_MISSING, AbsentHosts, removals_to_publish
from appswitch.cluster.gossip.member import Member, MemberState
from appswitch.cluster.gossip.node import Node
from appswitch.cluster.member_list import MemberList
from appswitch.cluster.mirror import Mirror
from appswitch.cluster.router.extension import ClusterNetwork
from appswitch.cluster.router.membership import MAX_PEERS, Address, Membership, Peer
from appswitch.control.channel import messages
from appswitch.control.errors import SwitchError
from appswitch.table.cluster.records import FORGOTTEN, STANDBY
from appswitch.table.store import Table

log = logging.getLogger("appswitch.router")

#: The maximum number of addresses that the supervisor saves for rejoining.
_MAX_SAVED_ADDRESSES = 8
#: The key of the replicated `STANDBY` record that lists other members.
_OTHERS_KEY = "others"


class _Gossiped(NamedTuple):
    """The members that gossip knows: all of them, the other live ones, and those that have failed or left."""

    all: Sequence[Member]
    others: list[Member]
    gone: list[Member]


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
        self.listing.tunnels = network.describe_tunnels
        self._saved_addresses: list[Address] = []
        self._saved_peers = list(settings.peers)
        self._saved_missing = list(settings.missing)
        self._last_gossiped = _Gossiped((), [], [])
        self._peer_inputs: object = None
        self._unseen = AbsentHosts(settings.peers, settings.missing)
        self.expire_absent = self._unseen.expire
        #: Whether `all` includes the absent members yet. After a restart of only the router, they get time to answer.
        self.lists_absent = False

    def _gossiped(self) -> _Gossiped:
        """Return gossip's members. This is called often, so they are examined only after a change."""
        if (members := self.node.members()) is not self._last_gossiped.all:
            others = [member for member in members if member.name != self._own_name and member.reachable]
            self._last_gossiped = _Gossiped(members, others, [member for member in members if not member.reachable])
            self._unseen.observe(members)
        return self._last_gossiped

    def all(self) -> Sequence[Member]:
        """Return the members that gossip knows and, marked as failed, the absent ones."""
        gossiped = self._gossiped().all
        absent = self._absent() if self.lists_absent else []
        return [*gossiped, *absent] if absent else gossiped

    def others(self) -> Sequence[Member]:
        """Return the other members that are alive."""
        return self._gossiped().others

    def gone(self) -> list[Member]:
        """Return the members that have failed or left, or have not been seen since this router started."""
        return self._gossiped().gone + self._absent()

    def failed(self) -> list[Member]:
        """Return the members that are gone without having left."""
        return [member for member in self.gone() if member.state == MemberState.DEAD]

    def missing(self) -> list[Member]:
        """Return the hosts that have failed too long ago to count as members, as of the last `write`."""
        return self._may_return(self._unseen.missing)

    def addresses(self, members: Iterable[Member]) -> list[Address]:
        """Return the addresses of these members outside any WireGuard tunnel."""
        return self._network.outer_addresses(members)

    def write(self, serf_members: Sequence[Member]) -> None:
        """Update the table. Save the live members' addresses, and all members but those that have left for good."""
        self._apply_removals()
        gossiped = self._gossiped()
        self.listing.write(self.all(), self.gone(), self._mirror, serf_members)
        addresses = (address for member in gossiped.others for address in self.addresses([member]))
        live = list(islice(addresses, _MAX_SAVED_ADDRESSES))
        left = {member.name for member in gossiped.gone if member.state == MemberState.LEFT}
        standby = {name for name in left if self._mirror.last_seen(name).standby}
        self._report_standby(standby - {self._own_name})
        omitted = (left - standby) | {self._own_name}
        peers = self._peers_to_save(gossiped.all, self._absent(), omitted)
        missing = list(map(_as_peer, self.missing()))
        has_new_addresses = live and set(live) != set(self._saved_addresses)
        if has_new_addresses or peers != self._saved_peers or missing != self._saved_missing:
            self._saved_addresses = live
            self._saved_peers = peers
            self._saved_missing = missing
            self._save(messages.MembersChanged(live, peers, missing))

    def _peers_to_save(self, gossiped: Sequence[Member], absent: list[Member], omitted: set[str]) -> list[Peer]:
        previous = self._peer_inputs
        self._peer_inputs = gossiped, absent, omitted
        if self._peer_inputs == previous:
            return self._saved_peers
        kept = [member for member in (*gossiped, *absent) if member.name not in omitted]
        # In a large cluster, each host saves the names that follow its own, so that every member is saved somewhere.
        kept.sort(key=lambda member: (member.name < self._own_name, member.name))
        return sorted(map(_as_peer, kept[:MAX_PEERS]))

    def _report_standby(self, names: Iterable[str]) -> None:
        """Publish which members are on standby, for the benefit of hosts that restart later."""
        report = sorted(names)[:MAX_PEERS] or None
        if report != self._records.get(STANDBY, _OTHERS_KEY):
            with suppress(OSError):  # the next call retries
                self._records.put(STANDBY, _OTHERS_KEY, report)

    def forget(self, name: str) -> None:
        """Have all members of an unencrypted cluster stop looking for a host. Raises SwitchError."""
        if name == self._own_name or any(member.name == name for member in self.others()):
            raise SwitchError(
                f"{name} has not failed, and a cluster that is not secure cannot expel a running host: run "
                "`appswitch leave` there"
            )
        earlier = _names(self._records.get(FORGOTTEN, ""))
        if name not in earlier and all(member.name != name for member in (*self.gone(), *self.missing())):
            raise SwitchError(f"no host is named {name[:80]}: see `appswitch members` and `appswitch status`")
        try:
            self._records.put(FORGOTTEN, "", [*(other for other in earlier if other != name), name][-MAX_MISSING:])
        except OSError as error:
            raise SwitchError(f"cannot record the removal ({error.strerror}): see `appswitch status`") from None
        log.info("host %s was removed, so the members stop looking for it", name)

    def _apply_removals(self) -> None:
        """Forget the hosts that any member has removed, and update the removals that this host publishes."""
        if self._network.gossip_address() is not None:  # in a secure cluster, only an admin's signature counts
            return
        removed = dict.fromkeys(name for record in self._records.of_kind(FORGOTTEN) for name in _names(record.value))
        if not removed:
            return
        for name in removed:
            self.node.forget(name)
        live = self.others()  # first, because this takes the members that gossip has dropped for missing
        self._unseen.forget(removed)
        own = _names(self._records.get(FORGOTTEN, ""))
        if (names := removals_to_publish(self._own_name, own, removed, [member.name for member in live])) != own:
            with suppress(OSError):  # the next call retries
                self._records.put(FORGOTTEN, "", names or None)

    def _absent(self) -> list[Member]:
        """Return the absent members, as of the last call of `_gossiped`."""
        return self._may_return(self._unseen.absent)

    def _may_return(self, hosts: list[Member]) -> list[Member]:
        """Return the hosts that have neither left nor been removed. One that is on standby has not left for good."""
        if not hosts:
            return []
        on_standby = {name for record in self._records.of_kind(STANDBY) for name in _names(record.value)}
        left = self.node.departed() - on_standby
        return self._network.locate([host for host in hosts if host.name not in left])


def _as_peer(member: Member) -> Peer:
    return member.name, member.address, member.port


def _names(value: object) -> list[str]:
    """Return the names in a record's value, which may be malformed if it is another host's."""
    return [name for name in value if isinstance(name, str)] if isinstance(value, list) else []
