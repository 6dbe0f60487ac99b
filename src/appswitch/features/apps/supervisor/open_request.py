"""The requests `open` and `close`. Like `--open PORT`, the first lets a browser reach a program, but one that runs."""

from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass, replace

from appswitch.control.channel import messages
from appswitch.control.errors import SwitchError
from appswitch.control.requests import ClosePort, OpenPort
from appswitch.features.apps.supervisor.focus import Focus
from appswitch.model.apps import opening
from appswitch.model.apps.opening import Opening
from appswitch.model.identity import Refusal
from appswitch.switch import published_ports
from appswitch.switch.policy import owners
from appswitch.switch.registry import ProgramEntry
from appswitch.switch.supervisor.context import SupervisorContext
from appswitch.switch.supervisor.control import ControlClient
from appswitch.table.store import Table
from appswitch.trap.options import ProgramOptions


@dataclass(eq=False, repr=False)
class OpenRequests:
    """`save` stores an entry for the next supervisor, and `remove` removes exited programs."""

    _context: SupervisorContext
    _save: Callable[[ProgramEntry], None]
    _remove: Callable[[list[ProgramEntry]], None]
    _focus: Focus

    def handle(self, client: ControlClient, request: OpenPort) -> None:
        """Open the port. Raises SwitchError or Refusal, and changes nothing, if that is not possible."""
        entry = self._own_entry(client, request.program)
        if entry.identity.name is None:
            raise SwitchError(opening.NEEDS_NAME)
        self._open(entry, Opening(request.port, request.port), client.uid)  # the host's port is the program's
        # The port is already listening, so a client that is faster than the worker waits in its queue.
        self._context.control.reply(client, {"ok": True})

    def close(self, client: ControlClient, request: ClosePort) -> None:
        """Give the port back to the machine, unless another program has it too. Raises as `handle` does."""
        entry, unwanted = self._own_entry(client, request.program), Opening(request.port, request.port)
        if unwanted in entry.options.open:
            others = tuple(each for each in entry.options.open if each != unwanted)
            self._record(entry, replace(entry.options, open=others))
            self._focus.close_port(entry, unwanted)
        self._context.control.reply(client, {"ok": True})

    def _own_entry(self, client: ControlClient, number: int) -> ProgramEntry:
        entry = self._context.registry.entries.get(number)
        if entry is None or not entry.attached or published_ports.has_exited(entry):
            raise SwitchError(f"no program {number} runs on this host: `appswitch ps` shows those that do")
        if not client.is_owner_or_root and client.uid != entry.identity.uid:
            raise SwitchError(
                f"program {number} is user {entry.identity.uid}'s: only that user and root may open and close its ports"
            )
        return entry

    def _record(self, entry: ProgramEntry, options: ProgramOptions) -> None:
        """Give a program other options. Raises Refusal, and changes nothing, if the table is full."""
        try:
            with closing(Table(self._context.run_dir.table)) as table:
                table.put_program(entry.number, replace(entry, options=options).record())
        except OSError as error:
            raise Refusal(f"cannot record the port ({error.strerror}): free space in the run directory") from None
        entry.options = options
        self._save(entry)

    def _open(self, entry: ProgramEntry, wanted: Opening, uid: int) -> None:
        """Bind the port's host addresses (`places`), record them, and pass the sockets to the worker process."""
        context, entries = self._context, self._context.registry.entries.values()
        options = replace(entry.options, open=opening.check([*entry.options.open, wanted]))
        has_port = not set(wanted.places()).isdisjoint(entry.places)  # it may have been forwarded so far
        if has_port and options == entry.options:
            return  # it is already open
        self._focus.check_url(entry)
        with closing(Table(context.run_dir.table)) as table:
            owners.check_url(table, entry.identity.name or "", entry.identity.uid)
        conflicts = published_ports.conflicting_programs(replace(entry, options=options), entries)
        if ended := [other for other in conflicts if other is not entry and published_ports.has_exited(other)]:
            self._remove(ended)
        earlier_count = len(entry.places)
        if not has_port:
            self._focus.idle_ports.give_up(wanted.places())
            published_ports.add_or_skip(entry, wanted.places(), entries, uid)
        try:
            self._record(entry, options)
        except Refusal:
            context.loop.close_later(published_ports.release(entry, entries, keep=earlier_count))
            raise
        added = messages.OpenPorts(
            entry.number, entry.places[earlier_count:], entry.fds.get("ports", [])[earlier_count:]
        )
        context.children.send(context.roles.workers[entry.worker], added, entry.number)
        self._focus.update()
