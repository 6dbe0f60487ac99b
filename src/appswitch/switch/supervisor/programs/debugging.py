"""Handles `appswitch debug`, which keeps a program's signal tracer away for as long as that command stays connected."""

import logging
from contextlib import closing, suppress

from appswitch.control.errors import SwitchError
from appswitch.control.requests import AdmitDebugger
from appswitch.linux.isolation import program_cgroup
from appswitch.linux.process import program_processes
from appswitch.switch.registry import ProgramEntry
from appswitch.switch.supervisor.children.signal_tracers import SignalTracers
from appswitch.switch.supervisor.context import SupervisorContext
from appswitch.switch.supervisor.control import ControlClient
from appswitch.switch.supervisor.programs import selection
from appswitch.table.store import Table
from appswitch.trap.options import PTRACE

log = logging.getLogger("appswitch.supervisor")


class Debugging:
    """The clients that have paused the tracing of programs. Several may have paused the same one."""

    def __init__(self, context: SupervisorContext, tracers: SignalTracers) -> None:
        self._context = context
        self._tracers = tracers
        self._paused: dict[ControlClient, list[ProgramEntry]] = {}

    def handle(self, client: ControlClient, request: AdmitDebugger) -> None:
        """Pause the tracing of the selected programs, and reply with their IDs. Raises SwitchError to refuse."""
        entries = self._select(request.target)
        selection.check_owner(client, entries, "debug it")
        for entry in entries:
            if entry.options.generator == PTRACE:
                raise SwitchError(
                    f"program {entry.number} uses the ptrace generator, and cannot run without its tracer: start it "
                    "with `--generator seccomp`, or see its calls with `run --trace`"
                )
        self._paused[client] = [entry for entry in entries if entry.options.allows_signal_tracer]
        for entry in self._paused[client]:
            if not entry.is_tracing_paused:
                log.info("program %d (%s) is not traced while it is debugged", entry.number, entry.identity.label)
                self._tracers.pause(entry)
        client.busy = True
        self._context.control.cancel_timeout(client)
        self._context.control.reply(client, {"ok": True, "result": [entry.number for entry in entries]})

    def on_client_close(self, client: ControlClient) -> None:
        """Resume the tracing of the running programs that no other client has paused."""
        for entry in self._paused.pop(client, ()):
            is_running = self._context.registry.entries.get(entry.number) is entry
            if is_running and not any(other is entry for others in self._paused.values() for other in others):
                self._tracers.end_pause(entry)

    def _select(self, target: str) -> list[ProgramEntry]:
        """Return the programs with this number, name or address, or else with a process of this pid."""
        running = self._context.registry.attached()
        with closing(Table(self._context.run_dir.table, readonly=True)) as table:
            selected = selection.matching(table, running, target)
        if not selected and target.isascii() and target.isdecimal():
            selected = _with_process(running, int(target[:20]))
        if not selected:
            raise selection.unknown_program_error(running, target)
        return selected


def _with_process(running: list[ProgramEntry], pid: int) -> list[ProgramEntry]:
    """Return the programs in whose network namespace a process is, or else its nearest ancestor."""
    for ancestor in program_processes.lineage(pid):
        namespace = program_cgroup.namespace_of(ancestor)
        with suppress(OSError):
            if found := [entry for entry in running if entry.namespace == namespace]:
                return found
    return []
