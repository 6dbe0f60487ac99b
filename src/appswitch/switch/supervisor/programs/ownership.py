"""Withdraws running programs' *claims* (name and address) that the policy reserves for others, and restores them.

A withdrawn claim is not in the service table, so it gets no DNS answer and does not block the rightful owner.
`policy.verdict` denies the program's connections. The owners also decide which claims are private.
"""

import logging
import select
from collections.abc import Callable
from contextlib import closing

from appswitch.linux.events.timers import Timer
from appswitch.model.identity import Claim
from appswitch.switch.policy.owners import ungranted
from appswitch.switch.supervisor.context import SupervisorContext
from appswitch.table import changes
from appswitch.table.store import Table

log = logging.getLogger("appswitch.supervisor")

#: Seconds until a failed update is tried again.
_RETRY_DELAY = 1.0


class Ownership:
    def __init__(self, context: SupervisorContext, on_refresh: Callable[[], None]) -> None:
        self._on_refresh = on_refresh
        self._run_dir, self._registry, self._loop = context.run_dir, context.registry, context.loop
        self._retry = Timer(self._loop, self._update)
        #: The addresses whose claims in the table are out of date.
        self._stale: set[bytes] = set()

    def open(self) -> None:
        """Start watching the policy. The table must exist. Raises OSError on failure."""
        watcher = changes.Watcher(self._run_dir.table, changes.ACCESS)

        def on_change(_events: int) -> None:
            watcher.clear()
            self._update()

        self._loop.watch(watcher.fd, select.EPOLLIN, on_change)

    def refresh(self, table: Table) -> None:
        """Check all claims against the policy, and write those that have changed. Raises OSError on failure."""
        for entry in self._registry.entries.values():
            if (is_private := bool(ungranted(table, entry, self._registry.network))) != entry.is_private:
                entry.is_private = is_private
                self._stale.add(entry.identity.vip)
        owners, claimant = table.policy.owners(), table.policy.claimant
        withdrawn: set[Claim] = set()
        for claim in self._registry.wanted_claims() if owners else ():
            party = claimant("", claim.uid)._replace(name=claim.name, address=claim.vip)  # "" is this host
            if denial := owners.refusal(party):
                withdrawn.add(claim)
                if claim not in self._registry.withdrawn:
                    log.warning("a running program has lost its claim: %s", denial.rule)
        self._stale |= {claim.vip for claim in withdrawn ^ self._registry.withdrawn}
        self._registry.withdrawn = withdrawn
        self._on_refresh()
        for vip in list(self._stale):
            table.set_claims(vip, self._registry.claims(vip))
            self._stale.discard(vip)

    def _update(self) -> None:
        try:
            with closing(Table(self._run_dir.table)) as table:
                self.refresh(table)
        except OSError as error:
            log.error("cannot update the programs' claims, will retry: %s", error)
            self._retry.start(_RETRY_DELAY)
