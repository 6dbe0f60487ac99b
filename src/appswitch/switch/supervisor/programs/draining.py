"""Handles `drain`, `undrain` and `stop`. A drained program gets no new connections; `stop` then terminates it.

The state is a *mark* on the program or the host in the service table (model.marks), so it survives a restart.
"""

import logging
import signal
import time
from collections.abc import Callable
from contextlib import closing
from functools import partial

from appswitch.control import wire
from appswitch.control.errors import SwitchError
from appswitch.control.requests import Drain
from appswitch.control.validation import malformed
from appswitch.linux.isolation import namespace, program_cgroup
from appswitch.linux.process import vitals
from appswitch.linux.process.processes import Exit
from appswitch.model.marks import DRAIN, HOST, most_severe
from appswitch.model.serving import draining
from appswitch.model.serving.draining import DrainRequest
from appswitch.switch import short_names
from appswitch.switch.queries.view import View
from appswitch.switch.registry import ProgramEntry
from appswitch.switch.supervisor.context import SupervisorContext
from appswitch.switch.supervisor.control import ControlClient
from appswitch.switch.supervisor.programs import stopping
from appswitch.table.store import Table

log = logging.getLogger("appswitch.supervisor")

#: The number of programs that `stop` has ended and that are remembered. The oldest is forgotten.
_MAX_REMEMBERED = 1000


class Draining:
    """Handles drain requests. `view` returns the supervisor's state, and `save_host` persists the host's drain.

    `before_drain` is called with the programs that are about to be drained or stopped.
    """

    def __init__(
        self,
        context: SupervisorContext,
        view: Callable[[], View],
        save_host: Callable[[], None],
        before_drain: Callable[[list[ProgramEntry]], None],
    ) -> None:
        self._context, self._view, self._save_host, self._before_drain = context, view, save_host, before_drain
        #: The programs that a forked process (`stopping.run`) is waiting for.
        self._stopping: set[int] = set()
        #: The numbers of the last programs that `stop` was applied to.
        self.stopped: list[int] = []

    def handle(self, client: ControlClient, drain: Drain) -> None:
        """Apply the request, and reply with the state of each selected program. Raises SwitchError or Refusal."""
        context = self._context
        request = DrainRequest(drain.action, drain.name, drain.programs, drain.pid, drain.seconds, drain.grace)
        if request.is_for_host and request.action not in (draining.DRAIN, draining.UNDRAIN):
            raise malformed(f"`{request.action}` needs a program")
        try:
            if request.name:
                with closing(Table(context.run_dir.table, readonly=True)) as table:
                    request = request._replace(name=short_names.full_name(table, request.name))
            entries, skipped = self._select(request, None if client.is_owner_or_root else client.uid)
            if request.action not in (draining.SHOW, draining.UNDRAIN):
                self._before_drain(entries)
            with closing(Table(context.run_dir.table)) as table:
                if request.action != draining.SHOW:
                    _mark(table, request, entries)
                    self._remember(request.action, [entry.number for entry in entries])
                result = [_row(table, None)] if request.is_for_host else [_row(table, entry) for entry in entries]
        except OSError as error:
            raise SwitchError(f"the switch cannot record it ({error}): free space in {context.run_dir}") from None
        if request.is_for_host:
            self._save_host()
        if any(row["waiting"] and row["program"] not in self._stopping for row in result):
            self.start_stopping()
        if drain.list_skipped:  # the selected programs of other users
            result += [{"skipped": why} for why in skipped]
        context.control.finish(client, {"ok": True, "result": result})

    def _remember(self, action: str, numbers: list[int]) -> None:
        if action == draining.STOP:
            self.stopped = [*self.stopped, *numbers][-_MAX_REMEMBERED:]
        elif action == draining.UNDRAIN:
            self.stopped = [number for number in self.stopped if number not in numbers]

    def _select(self, request: DrainRequest, uid: int | None) -> tuple[list[ProgramEntry], list[str]]:
        """Return the selected programs that `uid` may drain (None: all), and a message for each of the others."""
        registry = self._context.registry
        matching = {
            entry.number: entry.identity
            for entry in registry.attached()
            if not request.is_for_host
            and request.selects(entry.number, entry.identity)
            and _contains_process(entry, request.pid)
        }
        permitted = draining.permitted(request, matching, uid)
        skipped = [
            draining.not_permitted_message(request, matching[number]) for number in sorted(matching.keys() - permitted)
        ]
        return [registry.entries[number] for number in permitted], skipped

    def start_stopping(self) -> None:
        """Start a `stopping` process for the programs that are being stopped and do not have one."""
        context, view = self._context, self._view()
        with closing(Table(context.run_dir.table, readonly=True)) as table:
            entries = [one for one in view.entries if one.number not in self._stopping and stopping.pending(table, one)]
        if not entries:
            return
        numbers, work = {entry.number for entry in entries}, partial(stopping.run, view, entries)
        try:
            context.forks.spawn("appswitch-stop", work, view.fds, signal.SIGTERM, partial(self._on_exit, numbers))
        except OSError as error:  # retried when `stop` polls for progress
            log.error("no process can be started to stop programs: %s", error)
            if vitals.is_shortage(error):
                context.loop.on_shortage()
            return
        self._stopping |= numbers

    def _on_exit(self, numbers: set[int], status: Exit) -> None:
        self._stopping -= numbers
        if status.code in (0, -signal.SIGKILL):  # after any other exit it would fail again
            self.start_stopping()


def _contains_process(entry: ProgramEntry, pid: int | None) -> bool:
    """Return whether the process is in the program's network namespace. None matches every program."""
    try:
        return pid is None or program_cgroup.namespace_of(pid) == namespace.of_socket(entry.diags.queries)
    except OSError:
        return False


def _mark(table: Table, request: DrainRequest, entries: list[ProgramEntry]) -> None:
    if request.action == draining.DRAIN:  # a drain must not cancel a stop
        entries = [entry for entry in entries if DRAIN not in table.marks.of(entry.number)]
    numbers = [HOST] if request.is_for_host else [entry.number for entry in entries]
    if numbers:
        table.marks.put(numbers, DRAIN, request.mark(time.monotonic()))
        table.announce_drain()
        log.info("%s: %s", request.action, "this host" if request.is_for_host else f"programs {numbers}")


def _row(table: Table, entry: ProgramEntry | None) -> wire.Message:
    """Return the reply's row for a program, or for the host if `entry` is None."""
    mark = most_severe(table.marks.of(HOST), table.marks.of(entry.number) if entry else {}, instance=0)
    return {
        "program": entry and entry.number,
        "name": entry and entry.identity.name_or_address,
        "part": entry and entry.identity.part,
        "state": mark.state,
        "reason": mark.detail or None,
        "waiting": mark.until is not None,  # for its connections to close
    }
