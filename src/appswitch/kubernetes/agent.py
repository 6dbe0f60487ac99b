"""The node agent: a thread for each kind of object follows the API server, and the main thread tells the switch."""

from __future__ import annotations

import logging
import os
import queue
import random
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from http import HTTPStatus
from pathlib import Path
from typing import NoReturn

from appswitch.control import client
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.kubernetes.api import Api, ApiError
from appswitch.kubernetes.joining import Joiner
from appswitch.kubernetes.state import GROUPS, READERS, Report, State, Update, messages

log = logging.getLogger("appswitch.agent")

#: Seconds between two renewals of the lease.
HEARTBEAT = 1.0
#: Seconds for which changes are collected into one report.
_BATCH_DELAY = 0.01
_MIN_BACKOFF, _MAX_BACKOFF = 0.25, 5.0


class Agent:
    """`ready_file` is created when the switch has the first complete report."""

    def __init__(self, api: Api, state: State, run_dir: RunDir, ready_file: Path | None) -> None:
        self._api, self._state, self._run_dir, self._ready_file = api, state, run_dir, ready_file
        self._updates: queue.SimpleQueue[Update | Exception] = queue.SimpleQueue()
        self._connection: client.ControlConnection | None = None
        self._sent: Report = {}
        self._status = ""
        self._warnings: set[str] = set()

    def run(self, joiner: Joiner | None) -> NoReturn:
        """Raises SwitchError if only a restart can help."""
        for kind in (*READERS, GROUPS):
            self._start(partial(self._follow, kind))
        if joiner is not None:
            self._start(joiner.run)
        while True:
            self._collect()
            warnings = self._state.warnings()
            for warning in sorted(warnings - self._warnings):
                log.warning("%s", warning)
            self._warnings = warnings
            try:
                self._report()
            except SwitchError as error:
                self._disconnect(str(error))
                self._check_mount()

    def _start(self, work: Callable[[], None]) -> None:
        def guarded() -> None:
            try:
                work()
            except Exception as error:
                self._updates.put(error)

        threading.Thread(target=guarded, daemon=True).start()

    def _follow(self, kind: str) -> None:
        backoff = _MIN_BACKOFF
        while True:
            try:
                for update in self._api.follow(kind):
                    self._updates.put(update)
                    if not update.complete or kind == GROUPS:
                        backoff = _MIN_BACKOFF
            except ApiError as error:
                if backoff in (_MIN_BACKOFF, _MAX_BACKOFF) and error.status != HTTPStatus.GONE:
                    log.warning("cannot watch %s, retrying: %s", kind, error)
            time.sleep(backoff * random.uniform(0.5, 1))
            backoff = min(2 * backoff, _MAX_BACKOFF)

    def _collect(self) -> None:
        """Wait for updates until the next heartbeat is due, and apply them."""
        with suppress(queue.Empty):
            first = self._updates.get(timeout=HEARTBEAT)
            time.sleep(_BATCH_DELAY)
            for update in [first, *(self._updates.get() for _ in range(self._updates.qsize()))]:
                if isinstance(update, Exception):
                    raise update
                self._state.apply(update)

    def _report(self) -> None:
        lease = self._state.lease(time.monotonic())
        if not lease:
            self._disconnect("waiting for the API server")
            return
        if self._connection is None:
            self._connection, self._sent = client.connect(self._run_dir, uid=os.geteuid()), {}
        if self._connection is None:
            raise SwitchError(f"no switch is up in {self._run_dir}")
        report = self._state.report()
        for message in messages(self._sent, report, lease):
            self._connection.request(message)
        self._sent = report
        if self._set_status("synced: the switch handles ClusterIPs", logging.INFO) and self._ready_file:
            self._ready_file.touch()

    def _disconnect(self, reason: str) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = None
        self._set_status(f"not synced, so pods use the pod network and kube-proxy: {reason}", logging.WARNING)

    def _set_status(self, status: str, level: int) -> bool:
        """Returns whether it has changed."""
        changed, self._status = status != self._status, status
        if changed:
            log.log(level, "%s", status)
        return changed

    def _check_mount(self) -> None:
        """`appswitch down` removes the run directory, and a container's mount goes on showing the removed one."""
        with suppress(OSError):
            if os.stat(self._run_dir.path).st_nlink == 0:
                raise SwitchError(
                    f"{self._run_dir} was removed on the host: start the agent again to mount the new one"
                )
