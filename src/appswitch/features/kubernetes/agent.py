"""The node agent, which keeps this node's switch informed of Kubernetes Services and pods.

One thread for each kind of object watches the API server, and the main thread reports the changes. Each report renews a
lease. If the lease expires, the switch leaves traffic to the pod network and kube-proxy.
"""

import logging
import os
import queue
import random
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import NoReturn

from appswitch.control import client
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.features.kubernetes import probe
from appswitch.features.kubernetes.api import Api, ApiServerError
from appswitch.features.kubernetes.joining import Joiner
from appswitch.features.kubernetes.retry import RetryDelays
from appswitch.features.kubernetes.state import GROUPS, READERS, AgentState, Report, Update, messages

log = logging.getLogger("appswitch.agent")

#: Seconds between two renewals of the lease.
HEARTBEAT = 1.0
#: Seconds for which changes are collected into one report.
_BATCH_DELAY = 0.01


class Agent:
    """Relays changes from the API server to the switch. It creates `ready_file` after the first complete report.

    It keeps its state in `status_file`, for the kubelet's probes.
    """

    def __init__(
        self, api: Api, state: AgentState, run_dir: RunDir, ready_file: Path | None, status_file: str | None
    ) -> None:
        self._api, self._state, self._run_dir, self._ready_file = api, state, run_dir, ready_file
        self._updates: queue.SimpleQueue[Update | Exception] = queue.SimpleQueue()
        self._connection: client.ControlConnection | None = None
        self._sent: Report = {}
        self._lease_ends_at = 0.0
        self._status, self._status_file = "", status_file
        self._warnings: set[str] = set()

    def run(self, joiner: Joiner | None) -> NoReturn:
        """Run forever. Raises SwitchError on a failure that only a restart can fix."""
        for kind in (*READERS, GROUPS):
            self._start_thread(partial(self._follow, kind))
        if joiner is not None:
            self._start_thread(joiner.run)
        while True:
            self._apply_updates()
            warnings = self._state.warnings()
            for warning in sorted(warnings - self._warnings):
                log.warning("%s", warning)
            self._warnings = warnings
            try:
                self._send_report()
            except SwitchError as error:
                self._disconnect(str(error))
                self._check_mount()
            if self._status_file:
                probe.write_status(self._status_file, self._local_problem(joiner))

    def _local_problem(self, joiner: Joiner | None) -> str:
        """Return why this agent is not ready, or ""."""
        now = time.monotonic()
        if not probe.is_agent_ready(now, self._lease_ends_at, is_api_current=bool(self._state.lease(now))):
            return self._status
        return joiner.problem if joiner else ""

    def _start_thread(self, work: Callable[[], None]) -> None:
        """Run `work` in a thread, and pass any exception to the main thread."""

        def guarded() -> None:
            try:
                work()
            except Exception as error:
                self._updates.put(error)

        threading.Thread(target=guarded, daemon=True).start()

    def _follow(self, kind: str) -> None:
        """Queue the updates of one kind of object forever, retrying with backoff after errors."""
        delays = RetryDelays()
        while True:
            try:
                for update in self._api.follow(kind):
                    self._updates.put(update)
            except ApiServerError as error:
                delay = delays.after_failure(time.monotonic(), random.random(), error.retry_after)
                if not error.is_version_lost:  # that only means that the objects must be listed again
                    log.warning("cannot watch %s, retrying in %.0f s: %s", kind, delay, error)
                time.sleep(delay)

    def _apply_updates(self) -> None:
        """Wait for updates until the next heartbeat is due, and apply them."""
        with suppress(queue.Empty):
            first = self._updates.get(timeout=HEARTBEAT)
            time.sleep(_BATCH_DELAY)
            for update in [first, *(self._updates.get() for _ in range(self._updates.qsize()))]:
                if isinstance(update, Exception):
                    raise update
                self._state.apply(update)

    def _send_report(self) -> None:
        """Send the changes since the last report to the switch, and renew the lease."""
        if not (lease := self._state.lease(time.monotonic())):
            self._disconnect("waiting for the API server")
            return
        if self._connection is None:
            self._connection, self._sent = client.connect(self._run_dir, uid=os.geteuid()), {}
        if self._connection is None:
            raise SwitchError(f"no switch is up in {self._run_dir}")
        report = self._state.report()
        for message in messages(self._sent, report, lease):
            self._connection.request(message)
        self._sent, self._lease_ends_at = report, time.monotonic() + lease
        if self._set_status("synced: the switch handles ClusterIPs", logging.INFO) and self._ready_file:
            self._ready_file.touch()

    def _disconnect(self, reason: str) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = None
        self._set_status(f"not synced, so pods use the pod network and kube-proxy: {reason}", logging.WARNING)

    def _set_status(self, status: str, level: int) -> bool:
        """Log the status if it has changed, and return whether it has."""
        changed, self._status = status != self._status, status
        if changed:
            log.log(level, "%s", status)
        return changed

    def _check_mount(self) -> None:
        """Raise SwitchError if `appswitch down` has removed the run directory. Our mount would never show a new one."""
        with suppress(OSError):
            if os.stat(self._run_dir.path).st_nlink == 0:
                remedy = "start the agent again to mount the new one"
                raise SwitchError(f"{self._run_dir} was removed on the host: {remedy}")
