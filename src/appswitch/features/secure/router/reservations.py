"""Keeps a secure host's reservations (model/secure/reservation.py) in the service table and on disk, and releases them.

The mirror reports each name and address of another host before it writes the row that has it. Admin hosts publish the
reservations that are *vacant*, because their host no longer has them, and their releases, as signed *notices*.
"""

import asyncio
import logging
import time
from collections.abc import Mapping
from contextlib import closing, suppress
from typing import Any

from appswitch.cluster.mirror import Mirror
from appswitch.control.channel import messages
from appswitch.control.errors import SwitchError
from appswitch.features.secure.files import reservation_file
from appswitch.features.secure.files.reservation_file import SavedReservations
from appswitch.features.secure.router.member import SecureMember
from appswitch.features.secure.trust import reservation_notices
from appswitch.features.secure.trust.reservation_notices import ReservationNotice
from appswitch.model.holds import Hold, is_target
from appswitch.model.secure.reservation import MAX_RESERVATIONS, EndedClaims, Reservation, excess, settle
from appswitch.table.cluster.reservations import KIND
from appswitch.table.store import Table

log = logging.getLogger("appswitch.router")

#: Seconds between checks for changes of the members, and between attempts to write.
_CHECK_INTERVAL = 1.0
#: After an update, this pauses for a multiple of the processor time that it took, and at least for these seconds.
_PAUSE_FACTOR, _MIN_PAUSE = 10, 0.02
#: The causes in `SecureMember.problems`.
_WRITE_PROBLEM, _LIMIT_PROBLEM = "reservations", "reservation limit"
_LISTING_HINT = "`appswitch reservations` lists what is"


class Reservations:
    """The reservations of a host in the cluster `label`."""

    def __init__(self, table: Table, mirror: Mirror, membership_path: str, label: str) -> None:
        self._table, self._mirror, self._label = table, mirror, label
        self._path = reservation_file.path_beside(membership_path)
        self._reserved: dict[Reservation, int] = {}  # with the epoch of each one's host
        self._released: list[Reservation] = []
        self._ended = EndedClaims()
        self._claimed: dict[tuple[str, bytes], set[Reservation]] = {}  # by host and key of the row
        self._notices: list[ReservationNotice] = []
        self._pin, self._left_out = b"", frozenset[str]()  # see `SavedReservations`
        self._keys = frozenset[tuple[str, bytes]]()
        self._void: set[tuple[str, int]] = set()  # the names and epochs of removed hosts, while anything mentions them
        # What the table, the file and this host's records have.
        self._in_table: dict[Reservation, bool] = {}
        self._saved = SavedReservations({}, [])
        self._published: object = None
        self._hosts_at_last_check: object = None
        self._changed, self._lock = asyncio.Event(), asyncio.Lock()
        #: Whether `restore` was called, as it is in a secure cluster.
        self.is_active = False

    def restore(self, *, starting: bool) -> None:
        """Put the saved reservations into effect, and follow the mirror from now on. Raises SwitchError."""
        if self.is_active:
            return
        self._in_table, saved = self._table.reservations.all(), None
        try:
            saved = reservation_file.load(self._path, self._label)
        except SwitchError:
            if starting:  # otherwise the table still has them
                raise
        self._saved = saved or self._saved
        self._reserved = dict.fromkeys(self._in_table, 0) | self._saved.reserved
        _, self._released, self._pin, self._left_out, self._keys = self._saved
        if saved is None:  # a version without reservations may have written rows
            for host in self._table.hosts():
                for claims in self._table.claims_of_host(host).values():
                    self._reserved |= {Reservation(host, claim.name or "", claim.vip): 0 for claim in claims}
        try:
            self._write_table({each: True for each in self._reserved if each not in self._in_table})
        except OSError as error:
            raise SwitchError(_table_problem(error)) from None
        self._mirror.on_names, self.is_active = self._on_names, True

    def _on_names(self, host: str, by_row: Mapping[bytes, set[Reservation]]) -> None:
        """Note what these rows of a host are about to have. Raises OSError, so that they wait, if the table is full."""
        epoch = self._mirror.replica.version(host)[0]
        claimed = {reservation for reservations in by_row.values() for reservation in reservations}
        if len(self._reserved) < 2 * MAX_RESERVATIONS:  # the next update applies the exact limit
            self._write_table({each: False for each in claimed if each not in self._in_table})
            self._reserved |= dict.fromkeys(claimed, epoch)
        for key, reservations in by_row.items():
            if reservations:
                self._claimed[host, key] = reservations
            else:
                self._claimed.pop((host, key), None)
        self._changed.set()

    def _write_table(self, changes: Mapping[Reservation, bool | None]) -> None:
        self._table.reservations.write(changes)
        for reservation, is_vacant in changes.items():
            if is_vacant is None:
                del self._in_table[reservation]
            else:
                self._in_table[reservation] = is_vacant

    async def run(self, member: SecureMember) -> None:
        """Follow the other hosts' rows, the members and the admins' notices, until cancelled."""
        loop, inputs = asyncio.get_running_loop(), None
        with closing(self._table.records.watch(KIND)) as watcher:

            def on_notice() -> None:
                watcher.clear()
                self._read_notices(member)

            loop.add_reader(watcher.fd, on_notice)
            try:
                while True:
                    before, inputs = inputs, (member.ledger.digest, self._mirror.complete_epochs())
                    if before is None or before[0] != inputs[0]:  # the authority may have changed
                        self._read_notices(member)
                    is_due = self._ended.has_expired(time.monotonic()) or _WRITE_PROBLEM in member.problems
                    if self._changed.is_set() or inputs != before or is_due:
                        started_at = time.process_time()
                        await self.update(member)
                        await asyncio.sleep(max(_MIN_PAUSE, _PAUSE_FACTOR * (time.process_time() - started_at)))
                    with suppress(TimeoutError):
                        async with asyncio.timeout(_CHECK_INTERVAL):
                            await self._changed.wait()
            finally:
                loop.remove_reader(watcher.fd)

    def _read_notices(self, member: SecureMember) -> None:
        key, records = member.ledger.authority.key, self._table.records.of_kind(KIND)
        notices = (reservation_notices.decode(key, host, value) for host, _, value in records if host)
        self._notices = [notice for notice in notices if notice is not None]
        self._changed.set()

    async def update(self, member: SecureMember) -> str | None:
        """Decide what stays reserved, and write that to the table, the file and the notices. Return any problem."""
        async with self._lock:
            self._changed.clear()
            claimed, problem = self._all_claimed(), None
            if member.identity.is_member:  # a removed host reaches nobody, and keeps all until it leaves
                self._settle(member, claimed)
            wanted = {reservation: reservation not in claimed for reservation in self._reserved}
            try:
                self._end_holds_of_absent_hosts()
                self._write_table(
                    dict(wanted.items() - self._in_table.items()) | dict.fromkeys(self._in_table.keys() - wanted.keys())
                )
                self._publish(member, {each: epoch for each, epoch in self._reserved.items() if wanted[each]})
            except OSError as error:
                problem = _table_problem(error)
            remembered = self._ended.epochs() | self._reserved  # this host may shut down along with the others
            current = SavedReservations(remembered, self._released, self._pin, self._left_out, self._keys)
            if current != self._saved:
                try:
                    await asyncio.to_thread(reservation_file.save, self._path, self._label, current)
                    self._saved = current
                except OSError as error:
                    problem = f"cannot save {self._path} ({error.strerror}): free some space there, or make it writable"
            member.set_problem(_WRITE_PROBLEM, problem)
            return problem

    def _end_holds_of_absent_hosts(self) -> None:
        """End the holds (`model.holds`) that a reservation replaces, and those of removed hosts. Raises OSError."""
        live = self._live_epochs()
        members = {name for name, _ in self._keys} | self._left_out
        hosts = live, self._mirror.complete_epochs(), members, {host for host, _ in self._claimed}

        def is_superseded(hold: Hold) -> bool:
            host = hold.claim.host
            if (epoch := self._reserved.get(Reservation(host, hold.claim.name or "", hold.claim.vip))) is not None:
                return epoch != live.get(host)
            return bool(host) and host not in live and host not in members

        if hosts != self._hosts_at_last_check:
            self._table.holds.end(is_superseded)
            self._hosts_at_last_check = hosts

    def _live_epochs(self) -> dict[str, int]:
        replica = self._mirror.replica
        return {host: replica.version(host)[0] for host in replica.versions() if replica.known(host)}

    def _all_claimed(self) -> set[Reservation]:
        return {reservation for reservations in self._claimed.values() for reservation in reservations}

    def _settle(self, member: SecureMember, claimed: set[Reservation]) -> None:
        live, epochs, now = self._live_epochs(), self._mirror.complete_epochs(), time.monotonic()
        offered = {each: epoch for notice in self._notices for each, epoch in notice.reserved.items()}
        removed = self._removed_hosts(member)
        self._void |= {(each.host, epoch) for each, epoch in self._saved.reserved.items() if each.host in removed}
        self._reserved = before = self._without_void(self._ended.take_orphans(claimed, live, now) | self._reserved)
        self._void &= {(each.host, epoch) for each, epoch in (*offered.items(), *self._ended.epochs().items())}
        offered = self._without_void(offered)
        others = self._find_hosts(member, {each.host for each in offered})
        self._released = [each for each in self._released if each not in claimed and each.host in others]
        released = {*self._released, *(each for notice in self._notices for each in notice.released)}
        self._reserved = settle(offered | before, claimed, epochs, others, released)
        freed = before.keys() - self._reserved.keys()
        self._ended.add({each: before[each] for each in freed if epochs.get(each.host) == before[each]}, now)
        if dropped := excess(self._reserved):
            for reservation in dropped:
                del self._reserved[reservation]
            member.set_problem(
                _LIMIT_PROBLEM,
                f"more than {MAX_RESERVATIONS:,} names and addresses are in use or reserved, so the oldest of the host "
                f"{dropped[-1].host} can lead outside: see `appswitch reservations`, and release some",
            )
        elif len(self._reserved) < MAX_RESERVATIONS:
            member.set_problem(_LIMIT_PROBLEM, None)

    def _without_void(self, epochs: Mapping[Reservation, int]) -> dict[Reservation, int]:
        return {each: epoch for each, epoch in epochs.items() if (each.host, epoch) not in self._void}

    def _removed_hosts(self, member: SecureMember) -> set[str]:
        """Return the hosts whose reservations have ended since the last update, even if new hosts have their names."""
        ledger = member.ledger

        def is_removed(key: bytes) -> bool:
            if ledger.host(key) is None:  # a checkpoint has covered it, or a rotation has left it out
                return self._pin == ledger.authority.pin
            removal = ledger.removal_of(key)
            return removal is not None and not removal.is_for_absence

        return {name for name, key in self._keys if is_removed(key)}

    def _find_hosts(self, member: SecureMember, offered: set[str]) -> set[str]:
        """Return the hosts that may have reservations: the other members, and those that no user has removed.

        Hosts that were removed for their absence may only be cut off. They count while the ledger lists them.
        `offered` are those for which an admin has reservations. The ledger has no trace of a host that was left out.
        """
        ledger, mentioned = member.ledger, {each.host for each in (*self._reserved, *self._released)}
        candidates = mentioned if self._pin not in (b"", ledger.authority.pin) else mentioned & self._left_out
        self._pin = ledger.authority.pin
        self._left_out = frozenset((candidates | offered) - {host.name for host in ledger.certified()})
        keys = {host.name: host.key for host in (*ledger.removed_for_absence(), *member.identity.peers)}
        self._keys = frozenset(keys.items())
        return (keys.keys() | self._left_out) - {self._mirror.me}

    def _publish(self, member: SecureMember, vacant: dict[Reservation, int]) -> None:
        """Replace this host's notices. Only an admin has any."""
        admin, records = member.identity.admin, self._table.records
        if (content := (admin and admin.public, vacant, self._released)) == self._published:
            return
        notices = reservation_notices.encode(admin, self._mirror.me, vacant, self._released) if admin else []
        values = dict.fromkeys(record.key for record in records.of_kind(KIND) if not record.host)
        for key, value in (values | {str(number): notice for number, notice in enumerate(notices)}).items():
            records.put(KIND, key, value)
        self._published = content

    async def release(self, member: SecureMember | None, request: messages.Release) -> dict[str, Any]:
        """Release the vacant reservations that the request selects. Raises SwitchError."""
        if member is None or not self.is_active:
            raise SwitchError("this cluster is not secure, so it has no reservations: see `appswitch trust`")
        claimed, host = self._all_claimed(), request.host.lower()
        vacant = [each for each in self._reserved if each not in claimed and host in ("", each.host.lower())]
        selected = [] if request.targets else vacant
        for target in request.targets:
            if not (matching := [each for each in vacant if is_target(target, each.name, each.address)]):
                raise SwitchError(f"{target[:80]!r} is not reserved, so nothing was released: {_LISTING_HINT}")
            selected += matching
        if not (selected and (request.targets or host)):
            raise SwitchError(f"nothing is reserved for a host {request.host[:80]!r}: {_LISTING_HINT}")
        self._released = list(dict.fromkeys([*self._released, *selected]))[-MAX_RESERVATIONS:]
        for reservation in set(selected):
            del self._reserved[reservation]
        if problem := await self.update(member):
            raise SwitchError(f"the release is not complete, and is retried, because this host {problem}")
        log.warning("released reservations of %s: %s", request.host or "any host", ", ".join(request.targets) or "all")
        return {"count": len(set(selected)), "everywhere": member.identity.admin is not None}


def _table_problem(error: OSError) -> str:
    return f"cannot write the reservations ({error.strerror}): free space in the run directory"
