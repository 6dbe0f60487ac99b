"""The supervisor's part in policy. It has other processes do the work: to read a large document takes seconds."""

from __future__ import annotations

import logging
import os
import select
import signal
import time
from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial
from typing import Any

from appswitch.control.errors import SwitchError
from appswitch.control.requests import ManagePolicy
from appswitch.linux.timers import Timer
from appswitch.switch.policy import exchange, history, requests, users
from appswitch.switch.policy.store import Store
from appswitch.switch.processes import Exit, kill, reap
from appswitch.switch.queries.view import View
from appswitch.switch.supervisor.cluster import Cluster
from appswitch.switch.supervisor.context import Context
from appswitch.table.changes import Watcher
from appswitch.table.store import Table

log = logging.getLogger("appswitch.policy")

#: Seconds between two runs: in a large cluster every host tells of a new version. And after a run that failed.
_PAUSE, _RETRY = 0.05, 3.0


class PolicyUpdates:
    """Catches up whenever another host has said something. `memory`: the file that keeps the cluster."""

    def __init__(self, context: Context, cluster: Cluster, view: Callable[[], View], memory: str) -> None:
        self._run_dir, self._loop, self._forks = context.run_dir, context.loop, context.forks
        self._cluster, self._view, self._path = cluster, view, history.path_beside(memory)
        self._memory = memory
        self._wanted = self._adopted = False
        #: The pidfd of the process that is catching up.
        self._running: int | None = None
        self._not_before = 0.0
        self._timer = Timer(self._loop, self._start)
        self._founded: str | None = None
        cluster.founded = self._on_founded

    def open(self) -> None:
        """Before the router starts."""
        for kind in (exchange.HEAD, exchange.PIECE):
            watcher = Watcher(self._run_dir.table, kind)
            self._loop.watch(watcher.fd, select.EPOLLIN, partial(self._on_change, watcher))
        with closing(Table(self._run_dir.table)) as table:
            with suppress(OSError):  # a full disk must not keep a supervisor from taking over
                users.publish_local(table, ())
            if table.records.of_kind(exchange.HEAD) or os.path.lexists(self._path):
                self._request()

    def close(self) -> None:
        """End a catch-up that still runs, so that it cannot write into a run directory that is being removed."""
        if self._running is not None:
            kill(self._running)
            reap(self._running)

    def restore(self) -> None:
        """In a new switch. SwitchError when the policy cannot be read: the switch must not run without it."""
        with closing(Table(self._run_dir.table)) as table:
            self._store(self._view(), table).restore()

    def answer(self, view: View, request: ManagePolicy) -> Any:
        """In a query's process."""
        with closing(Table(self._run_dir.table)) as table:
            return requests.answer(self._store(view, table), view.caller_uid, request)

    def programs_adopted(self) -> None:
        self._adopted = True
        self._request()

    def _request(self) -> None:
        self._wanted = True
        if self._running is None:
            self._timer.start(self._not_before - time.monotonic())

    def _start(self) -> None:
        self._not_before = time.monotonic() + _RETRY
        self._timer.start(_RETRY)  # in case the fork fails
        view = self._view()
        keep = [entry.diags.queries for entry in view.entries]
        process = self._forks.spawn("appswitch-policy", partial(self._run, view), keep, signal.SIGTERM, self._on_exit)
        self._wanted, self._adopted, self._running = False, False, process.pidfd
        self._timer.cancel()

    def _run(self, view: View) -> None:
        with closing(Table(self._run_dir.table)) as table:
            try:
                if not self._store(view, table).catch_up(adopted=self._adopted):
                    raise SystemExit(1)
            except (SwitchError, OSError) as error:
                log.error("cannot update the policy of this host: %s", error)
                raise SystemExit(isinstance(error, OSError)) from None  # only that may pass by itself

    def _store(self, view: View, table: Table) -> Store:
        label = self._cluster.membership.label if self._cluster.membership else ""
        return Store(view, table, self._path, label, label == self._founded, self._memory)

    def _on_exit(self, status: Exit) -> None:
        self._running, self._not_before = None, time.monotonic() + _PAUSE
        if self._wanted or status.code:
            self._timer.start(_PAUSE if self._wanted else _RETRY)

    def _on_change(self, watcher: Watcher, _: int) -> None:
        watcher.clear()
        self._request()

    def _on_founded(self, label: str) -> None:
        self._founded = label
        if os.path.lexists(self._path):
            self._request()
