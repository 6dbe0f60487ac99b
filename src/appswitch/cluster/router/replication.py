"""Replicates rows of the service table between hosts, by connecting gossip to the mirror.

The mirror (cluster/mirror.py) finds changes in this host's rows and writes other hosts' rows. Its replica numbers the
updates within each *epoch* (run of a host's router), and `Repair` decides when to fetch missing ones. This module adds
the I/O and timers. A *poke* is a datagram in which a local process lists the table keys that it has changed.
"""

import asyncio
import logging
import math
import random
import socket
from collections.abc import Callable, Coroutine, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from appswitch.cluster import member_list
from appswitch.cluster.gossip import sync_messages, tags
from appswitch.cluster.gossip.member import Member, MemberEvent
from appswitch.cluster.gossip.node import Node
from appswitch.cluster.mirror import Mirror
from appswitch.cluster.repair import Repair
from appswitch.cluster.wire import MalformedUpdate
from appswitch.model.cluster import host_release
from appswitch.table.cluster import poke

log = logging.getLogger("appswitch.router")

#: Seconds from a poke to a full comparison of the table, which catches the changes of lost pokes.
_COMPARE_DELAY = 1.0
#: Seconds from a poke to the broadcast of the program count, so that not every short program costs each host packets.
_COUNT_DELAY = 3.0
#: Seconds between attempts to write rows into a full table.
_RETRY_INTERVAL = 1.0
_RECV_SIZE = 1 << 16
#: Each event has a format string of its own, because the log summarizes the lines that share one.
_MEMBER_LINES = {event: f"member %s (%s) {event.value}" for event in MemberEvent}


@dataclass(eq=False, repr=False)
class Replication:
    """The gossip node's delegate: broadcasts local changes, and applies those of other hosts."""

    _mirror: Mirror
    _others: Callable[[], Sequence[Member]]  # the other live members
    _count_refusal: Callable[[], None]  # counts a malformed update
    _spawn: Callable[[Coroutine[Any, Any, object]], None]  # runs a coroutine in the background
    _on_member_change: Callable[[Member, MemberEvent], None]  # called after the mirror has handled the event
    node: Node = field(init=False)  # set by the router

    def __post_init__(self) -> None:
        #: Whether each of these tasks is running or scheduled.
        self._writing = False
        self._comparing = False
        self._counting = False
        self._retrying = False
        #: Whether another member's state has been received.
        self.has_merged = False
        #: The release numbers of the members that are incompatible (`host_release`), by name.
        self.incompatible: dict[str, int] = {}
        #: Called after received rows have been written.
        self.on_written: Callable[[], None] = lambda: None
        #: Called with the keys of local changes. It returns further keys that other hosts must get along with them.
        self.before_broadcast: Callable[[list[bytes]], list[bytes]] = lambda keys: []
        self._repair = Repair(self._mirror.replica, random.Random(), lambda: [other.name for other in self._others()])
        self._repair_timer: asyncio.TimerHandle | None = None
        self._first_broadcasts: list[bytes] = []  # the first broadcasts, kept until another member can receive them
        self._first_epoch = 0

    def begin(self) -> None:
        """Read this host's rows, and prepare the first broadcasts of this epoch."""
        self._first_broadcasts = self._mirror.publish_all()
        self._first_epoch = self._mirror.replica.epoch

    def announce(self) -> None:
        """Broadcast this host's changes or else its latest update number, so that others can fetch what they lack."""
        if self._mirror.replica.epoch == self._first_epoch:
            self.broadcast(self._first_broadcasts)  # a member that knows nothing of this host needs only these
        if self._others():
            self._first_broadcasts = []
        self.broadcast(self._mirror.publish_all() or [self._mirror.replica.head()])
        self.broadcast(self._mirror.publish_program_count())

    def known_hosts(self) -> list[str]:
        """Return the other live members whose rows have been received."""
        return [member.name for member in self._others() if self._mirror.replica.known(member.name)]

    def unrestrict(self) -> None:
        """Send and write the rows that `Mirror.restrict` held back."""
        self._mirror.unrestrict(self.known_hosts())
        self.announce()
        self._write()

    def expel(self, host: str) -> None:
        """Forget a host's rows and update numbers, because another host may join under its name."""
        self._mirror.gone(host)
        self._repair.gone(host)
        self._mirror.replica.forget(host)
        self._write()

    def drop_stale_rows(self) -> None:
        """Delete the rows that an earlier router wrote for hosts that have not been seen since this one started."""
        self._mirror.drop_inherited()
        self._write()

    # The service table

    def on_poke(self, pokes: socket.socket) -> None:
        """Broadcast the poked changes immediately, and schedule a full comparison in case a poke was lost."""
        changed_keys: list[bytes] = []
        try:
            while len(changed_keys) < poke.MAX_KEYS:
                changed_keys += poke.read(pokes.recv(_RECV_SIZE))
        except BlockingIOError:
            pass
        except ValueError:
            self._count_refusal()
        changed_keys += self.before_broadcast(changed_keys)
        self.broadcast(self._mirror.publish_changes(dict.fromkeys(changed_keys)))
        if not self._comparing:
            self._comparing = True
            asyncio.get_running_loop().call_later(_COMPARE_DELAY, self._compare)
        self._schedule_count()

    def _compare(self) -> None:
        self._comparing = False
        self.broadcast(self._mirror.publish_all())
        self._schedule_count()

    def _schedule_count(self) -> None:
        if not self._counting:
            self._counting = True
            asyncio.get_running_loop().call_later(_COUNT_DELAY, self._publish_count)

    def _publish_count(self) -> None:
        self._counting = False
        self.broadcast(self._mirror.publish_program_count())

    def _write(self) -> None:
        """Start writing received rows into the table, unless that is already in progress."""
        if not self._writing:
            self._writing = True
            self._spawn(self._write_all())

    async def _write_all(self) -> None:
        try:
            while self._mirror.write():
                await asyncio.sleep(0)
        finally:
            self._writing = False
        if not (self._mirror.is_written or self._retrying):
            self._retrying = True
            asyncio.get_running_loop().call_later(_RETRY_INTERVAL, self._retry)
        self.on_written()

    def _retry(self) -> None:
        self._retrying = False
        self._mirror.retry()
        self._write()

    # The gossip node's callbacks, documented in `gossip.node.Delegate` and `gossip.sync.VersionedState`

    def user_message(self, payload: bytes) -> None:
        try:
            self.broadcast(self._mirror.on_broadcast(payload), relay=True)
        except MalformedUpdate as error:
            self._on_malformed(error)
        self._after_receive()

    def local_state(self, join: bool) -> bytes:
        return self._mirror.replica.states()

    def merge_state(self, state: bytes, join: bool) -> None:
        try:
            self.broadcast(self._mirror.merge(state))
            self.has_merged = True
        except MalformedUpdate as error:
            self._on_malformed(error)
        self._after_receive()

    def versions(self) -> Mapping[str, bytes]:
        return self._mirror.replica.versions()

    def part(self, wanted: Mapping[str, bytes]) -> bytes:
        return self._mirror.replica.part(wanted)

    def checksum(self) -> int:
        return self._mirror.replica.checksum

    def recent_update(self, difference: int) -> bytes | None:
        return self._mirror.replica.recent_update(difference)

    def on_peer_versions(self, versions: Mapping[str, bytes]) -> None:
        try:
            self.broadcast(self._mirror.on_peer_versions(versions))
        except MalformedUpdate as error:
            self._on_malformed(error)
        self._after_receive()

    def member_changed(self, member: Member, event: MemberEvent) -> None:
        log.info(_MEMBER_LINES[event], member.name, member.address)
        self._judge_release(member)
        if event is MemberEvent.JOINED:
            self._mirror.alive(member.name)
            if tags.includes(member.meta, sync_messages.TAG):  # otherwise the member has no rows
                self._repair.joined(member.name, asyncio.get_running_loop().time())
        elif event in (MemberEvent.LEFT, MemberEvent.FAILED):
            self._mirror.gone(member.name)
            self._repair.gone(member.name)
        self._after_receive()
        self._on_member_change(member, event)

    def _judge_release(self, member: Member) -> None:
        """Refuse an incompatible member, and accept it again when it has been upgraded."""
        refused = host_release.incompatible({member.name: member_list.release_of(member)})
        if refused and member.name not in self.incompatible:
            log.warning("%s", *host_release.refusals(refused))
        self.incompatible.pop(member.name, None)
        self.incompatible |= refused
        self._mirror.set_refused(member.name, is_refused=bool(refused))

    def _on_malformed(self, error: Exception) -> None:
        self._count_refusal()
        log.warning("rejected a member's update: %s", error)

    def broadcast(self, broadcasts: list[bytes], *, relay: bool = False) -> None:
        """Broadcast these payloads to all members. `relay` means that they came from another host."""
        for payload in broadcasts:
            try:
                self.node.broadcast(payload, relay=relay)
            except ValueError as error:
                self._on_malformed(error)

    def _after_receive(self) -> None:
        """Write what has been received, and schedule the repair of any gaps."""
        self._write()
        self._repair.check(asyncio.get_running_loop().time())
        self._arm_repair()

    def _arm_repair(self) -> None:
        """Set the timer for the next repair, unless it is already set to fire earlier."""
        due = self._repair.due()
        timer = self._repair_timer
        if due == math.inf or (timer is not None and timer.when() <= due):
            return
        if timer is not None:
            timer.cancel()
        self._repair_timer = asyncio.get_running_loop().call_at(due, self._on_repair)

    def _on_repair(self) -> None:
        self._repair_timer = None
        for request in self._repair.tick(asyncio.get_running_loop().time()):
            member = request.member
            wanted = request.wanted
            self._spawn(self.node.fetch(member, wanted) if wanted else self.node.sync(member))
        self._arm_repair()
