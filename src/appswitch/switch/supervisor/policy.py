"""Runs policy requests and updates in forked processes, because reading a large policy takes seconds."""

import logging
import os
import select
import signal
import time
from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial
from typing import Any

from appswitch.cluster import policy_heads
from appswitch.cluster.router.membership import sibling_path
from appswitch.control.errors import SwitchError
from appswitch.control.requests import ManagePolicy
from appswitch.linux.events.timers import Timer
from appswitch.linux.process.processes import Exit, kill, reap
from appswitch.switch.policy import requests, users
from appswitch.switch.policy.extension import PolicySecurity
from appswitch.switch.policy.store import Store
from appswitch.switch.queries.view import View
from appswitch.switch.supervisor.cluster import Cluster
from appswitch.switch.supervisor.context import SupervisorContext
from appswitch.table.changes import Watcher
from appswitch.table.store import Table

log = logging.getLogger("appswitch.policy")

#: Seconds between two updates, because every host of a large cluster announces each version.
_MIN_INTERVAL = 0.05
#: Seconds after a failed update.
_RETRY_DELAY = 3.0


class PolicyUpdates:
    """Updates this host's policy whenever another host announces a version (HEAD) or a part of its text (PIECE)."""

    def __init__(
        self, context: SupervisorContext, cluster: Cluster, view: Callable[[], View], security: type[PolicySecurity]
    ) -> None:
        self._run_dir = context.run_dir
        self._loop = context.loop
        self._forks = context.forks
        self._cluster = cluster
        self._view = view
        self._path = sibling_path(cluster.membership_path, "policy")
        self._security = security(cluster.membership_path)
        self._is_requested = False
        self._has_adopted = False
        #: The pidfd of the running update.
        self._running: int | None = None
        self._not_before = 0.0
        self._timer = Timer(self._loop, self._start)
        #: The label of the cluster that this host has created, if any.
        self._founded: str | None = None
        cluster.on_founded = self._on_founded

    def open(self) -> None:
        """Start watching the table. Call this before the router starts."""
        for kind in (policy_heads.HEAD, policy_heads.PIECE):
            watcher = Watcher(self._run_dir.table, kind)
            self._loop.watch(watcher.fd, select.EPOLLIN, partial(self._on_change, watcher))
        with closing(Table(self._run_dir.table)) as table:
            with suppress(OSError):  # a full disk must not keep a supervisor from taking over
                users.publish_local(table, ())
            if table.records.of_kind(policy_heads.HEAD) or os.path.lexists(self._path):
                self._request()

    def close(self) -> None:
        """Kill a running update, so that it cannot write into a run directory that is being removed."""
        if self._running is not None:
            kill(self._running)
            reap(self._running)

    def restore(self) -> None:
        """Load the saved policy into a new switch. Raises SwitchError if that fails: it must not run without it."""
        with closing(Table(self._run_dir.table)) as table:
            self._store(self._view(), table).restore()

    def answer(self, view: View, request: ManagePolicy) -> Any:
        """Answer a policy request. This runs in a query process."""
        with closing(Table(self._run_dir.table)) as table:
            return requests.answer(self._store(view, table), view.caller_uid, request)

    def on_programs_known(self) -> None:
        """Run any cut that the programs of a previous switch have missed. Call this once they are adopted."""
        self._has_adopted = True
        with closing(Table(self._run_dir.table)) as table:
            if table.policy.adopted_from() is not None:
                self._request()

    def _request(self) -> None:
        self._is_requested = True
        if self._running is None:
            self._timer.start(self._not_before - time.monotonic())

    def _start(self) -> None:
        self._not_before = time.monotonic() + _RETRY_DELAY
        self._timer.start(_RETRY_DELAY)  # in case the fork fails
        view = self._view()
        keep = [entry.diags.queries for entry in view.entries]  # sockets in the programs' network namespaces
        process = self._forks.spawn("appswitch-policy", partial(self._run, view), keep, signal.SIGTERM, self._on_exit)
        self._is_requested = False
        self._running = process.pidfd
        self._timer.cancel()

    def _run(self, view: View) -> None:
        with closing(Table(self._run_dir.table)) as table:
            try:
                if not self._store(view, table).catch_up(has_adopted=self._has_adopted):
                    raise SystemExit(1)  # the policy is not on disk yet, so retry
            except (SwitchError, OSError) as error:
                log.error("cannot update the policy of this host: %s", error)
                raise SystemExit(isinstance(error, OSError)) from None  # only OSError gets status 1, and so a retry

    def _store(self, view: View, table: Table) -> Store:
        label = self._cluster.membership.label if self._cluster.membership else ""
        return Store(view, table, self._security, self._path, label, label == self._founded)

    def _on_exit(self, status: Exit) -> None:
        self._running = None
        self._not_before = time.monotonic() + _MIN_INTERVAL
        if self._is_requested or status.code:
            self._timer.start(_MIN_INTERVAL if self._is_requested else _RETRY_DELAY)

    def _on_change(self, watcher: Watcher, _: int) -> None:
        watcher.clear()
        self._request()

    def _on_founded(self, label: str) -> None:
        self._founded = label
        if os.path.lexists(self._path):
            self._request()
