"""Ends the *holds* (`model.holds`) that have expired or that a user releases, and reports programs that were stopped.

The table makes the holds itself, whenever a claim ends.
"""

import logging
import select
import time
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager

from appswitch.control.errors import SwitchError
from appswitch.control.requests import GiveUpNames, ReleaseHolds
from appswitch.linux.events.timers import Timer
from appswitch.model.apps import app_tags
from appswitch.model.holds import Hold, is_target
from appswitch.model.identity import Claim
from appswitch.model.marks import DRAIN
from appswitch.switch.registry import ProgramEntry
from appswitch.switch.supervisor.context import SupervisorContext
from appswitch.switch.supervisor.control import ControlClient
from appswitch.table import changes
from appswitch.table.holds import STOPPED
from appswitch.table.store import Table
from appswitch.util.limits.bounded_dict import BoundedDict

log = logging.getLogger("appswitch.supervisor")

#: The minimum seconds between two sweeps, so that the holds of many short programs expire together.
_SWEEP_INTERVAL = 5.0
#: Seconds for which other hosts are told that a program was stopped.
_REPORT_TIME = 60.0
#: The limit on the ended claims of applications that are remembered for `app down`. The oldest stays held.
_MAX_ENDED_PARTS = 1024
#: The limit on the names of one release.
_MAX_TARGETS = 256


class Holds:
    def __init__(self, context: SupervisorContext) -> None:
        self._context = context
        self._sweep_timer = Timer(context.loop, self._sweep)
        #: By the digest of its application's file, its name and its address, each claim that a secure cluster holds.
        self._ended_parts = BoundedDict[tuple[str, str | None, bytes], Claim](_MAX_ENDED_PARTS)

    def open(self) -> None:
        """Let the table make holds, and start watching them. Raises OSError on failure."""
        watcher = changes.Watcher(self._context.run_dir.table, changes.HOLDS)

        def on_change(_events: int) -> None:
            watcher.clear()
            with self._table() as table:
                self._schedule(table)

        self._context.loop.watch(watcher.fd, select.EPOLLIN, on_change)
        self._sweep()

    @contextmanager
    def _table(self) -> Iterator[Table]:
        with closing(Table(self._context.run_dir.table)) as table:
            yield table

    def _sweep(self) -> None:
        now = time.monotonic()
        try:
            with self._table() as table:
                if table.holds.rules() is None:
                    table.holds.set_range(self._context.registry.network)
                table.holds.expire(now)
                for key, until in _own_reports(table).items():
                    if until <= now:
                        table.records.put(STOPPED, key, None)
                self._schedule(table, not_before=now + _SWEEP_INTERVAL)
        except OSError as error:
            log.error("cannot update the names of programs that have ended, will retry: %s", error)
            self._sweep_timer.start(_SWEEP_INTERVAL)

    def _schedule(self, table: Table, not_before: float = 0.0) -> None:
        if deadlines := list(filter(None, (table.holds.next_expiry(), *_own_reports(table).values()))):
            self._sweep_timer.start_at(max(min(deadlines), not_before))

    def on_exit(self, table: Table, entry: ProgramEntry) -> None:
        """Report a program that `stop` has ended. Call this before its rows are deleted. Raises OSError."""
        if table.trust.authority() is None or (rules := table.holds.rules()) is None:
            return
        vip = entry.identity.vip
        remaining = {claim.name for claim in self._context.registry.claims(vip)}
        names = {entry.identity.name, entry.hostname or entry.identity.name} - remaining
        ended = [claim for claim in table.own_claims(vip) if claim.name in names and rules.may_be_real(claim)]
        if (mark := table.marks.of(entry.number).get(DRAIN)) is not None and mark.signal:
            self._report(table, ended)
            return
        for digest in app_tags.file_digests(entry.identity.tags):
            for claim in ended:
                self._ended_parts[digest, claim.name, vip] = claim

    def _report(self, table: Table, claims: Iterable[Claim]) -> None:
        for claim in claims:
            table.holds.report_stop(claim, time.monotonic() + _REPORT_TIME)
        self._schedule(table)

    # Requests

    def give_up(self, client: ControlClient, request: GiveUpNames) -> None:
        """Report the ended programs of an application as stopped."""
        ended = {
            key: claim
            for key, claim in self._ended_parts.items()
            if key[0] == request.file and (client.is_owner_or_root or claim.uid == client.uid)
        }
        if ended:
            with self._writing() as table:
                self._report(table, ended.values())
        for key in ended:
            del self._ended_parts[key]
        self._context.control.finish(client, {"ok": True, "result": None})

    def release(self, client: ControlClient, request: ReleaseHolds) -> None:
        """End the selected holds on this host, and reply with their number. Other users may end only their own."""
        if len(request.targets) > _MAX_TARGETS or not (request.targets or request.host):
            raise SwitchError(f"give 1 to {_MAX_TARGETS} names or addresses, or use --host")
        own_name = ""

        def is_selected(hold: Hold) -> bool:
            claim = hold.claim
            return (
                (client.is_owner_or_root or claim.uid == client.uid)
                and request.host.lower() in ("", (claim.host or own_name).lower())
                and (not request.targets or any(is_target(each, claim.name, hold.address) for each in request.targets))
            )

        with self._writing() as table:
            own_name = table.policy.host()
            count = table.holds.end(is_selected)
        self._context.control.finish(client, {"ok": True, "result": {"count": count}})

    @contextmanager
    def _writing(self) -> Iterator[Table]:
        """Yield the table. Raises SwitchError if it cannot be written."""
        try:
            with self._table() as table:
                yield table
        except OSError as error:
            raise SwitchError(f"the switch cannot record it ({error}): free space in {self._context.run_dir}") from None


def _own_reports(table: Table) -> dict[str, float]:
    """Return the time at which each of this host's reports of a stop is deleted, by its key."""
    return {key: value[-1] for host, key, value in table.records.of_kind(STOPPED) if not host}
