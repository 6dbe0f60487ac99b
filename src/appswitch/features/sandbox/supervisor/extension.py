"""Serves the restricted socket of each sandboxed program (`control.sandbox_socket`).

The socket identifies the program, because only its network namespace has it. A request is refused unless it was added
with `on` or `query`, and its handler must confine it to that program.
"""

import os
import socket
from collections.abc import Callable
from typing import Any

from appswitch.control import requests, sandbox_socket, validation, wire
from appswitch.control.errors import SwitchError
from appswitch.control.requests import ControlRequest
from appswitch.features.sandbox.supervisor.replaced_files import ReplacedFiles
from appswitch.linux.sockets.view import view
from appswitch.model.apps import app_tags
from appswitch.switch.api import documents
from appswitch.switch.queries import queries
from appswitch.switch.queries.view import Row, View
from appswitch.switch.registry import ProgramEntry
from appswitch.switch.supervisor.context import SupervisorContext
from appswitch.switch.supervisor.control import ControlClient
from appswitch.switch.supervisor.dispatch import Dispatcher
from appswitch.switch.supervisor.extension import SupervisorExtension
from appswitch.switch.supervisor.programs import allow_lists, selection
from appswitch.table.store import Table
from appswitch.trap.extension import ProgramFeature
from appswitch.trap.program import namespace_of

_BACKLOG = 16


class Sandboxes(SupervisorExtension):
    """Opens each sandbox's socket, and passes its requests to their handlers."""

    provides = ProgramFeature.SANDBOXES

    def __init__(self, context: SupervisorContext) -> None:
        self._registry = context.registry
        self._control = context.control
        self._replaced_files = ReplacedFiles(context)
        self._handlers: dict[type[ControlRequest], Callable[[ControlClient, ProgramEntry, Any], None]] = {}

    def add_handlers(self, dispatcher: Dispatcher, membership_path: str) -> None:
        self._dispatcher = dispatcher
        self.query(requests.ListDenials, _own_denials)
        self.query(requests.GetAllowLists, _own_list)

    def on[R: ControlRequest](self, kind: type[R], handler: Callable[[ControlClient, ProgramEntry, R], None]) -> None:
        """Let sandboxes send a request. `handler` is as in `Dispatcher.on`, and also gets the program that asks."""
        self._handlers[kind] = handler

    def query[R: ControlRequest](self, kind: type[R], answer: Callable[[View, Table, ProgramEntry, R], object]) -> None:
        """Let sandboxes send a query. `answer` is as in `Dispatcher.query`, and also gets the program that asks."""

        def handle(client: ControlClient, entry: ProgramEntry, request: R) -> None:
            self._dispatcher.run_query(client, request, lambda view, table, _: answer(view, table, entry, request))

        self.on(kind, handle)

    def admit(self, entry: ProgramEntry, client_uid: int) -> list[str]:
        """Warn if a sandbox of the same name runs in another folder. An application does that during a deploy."""
        identity = entry.identity
        if not entry.options.sandbox or not identity.name or app_tags.MANAGED in dict(identity.tags):
            return []
        try:
            entry.sandbox_folder = os.readlink(f"/proc/{entry.pid}/cwd")
        except OSError:
            return []
        for other in self._registry.entries.values():
            is_namesake = (other.identity.name, other.identity.uid) == (identity.name, identity.uid)
            if is_namesake and other.sandbox_folder not in ("", entry.sandbox_folder):
                return [
                    f"a sandbox named {identity.name} already runs in {other.sandbox_folder}, so the two share their "
                    "localhost, and `appswitch allow` changes both: choose another --name, or let a profile choose it"
                ]
        return []

    def attach(self, entry: ProgramEntry, fds: dict[str, list[int]]) -> None:
        """Make the unbound socket that `run` has created in the program's network namespace listen."""
        if not entry.options.sandbox:
            return
        sockets = fds[sandbox_socket.FD_KIND]
        if not sockets or namespace_of(view(sockets[0])) != namespace_of(view(fds["diags"][0])):
            raise SwitchError("the sandbox's socket is missing: use `appswitch run` of the same version")
        listener = socket.socket(fileno=sockets[0])
        try:
            listener.setblocking(False)
            listener.bind(sandbox_socket.ADDRESS)
            listener.listen(_BACKLOG)
        except OSError as error:
            raise SwitchError(f"cannot open the sandbox's socket ({error.strerror}): try again") from None
        finally:
            listener.detach()

    def start(self, *, is_takeover: bool) -> None:
        for entry in self._registry.attached():
            self._replaced_files.add(entry, may_have_missed_events=True)
        self.on_programs_changed(self._registry.attached())

    def on_programs_changed(self, entries: list[ProgramEntry]) -> None:
        for entry in entries:
            if entry.options.sandbox and entry.number in self._registry.entries:
                self._replaced_files.add(entry, may_have_missed_events=False)
                for fd in entry.fds.get(sandbox_socket.FD_KIND, ()):
                    self._control.open_restricted(fd, entry, self._on_request)

    def release(self, entry: ProgramEntry) -> None:
        if entry.options.sandbox:
            self._replaced_files.remove(entry)
            self._control.close_restricted(entry)

    def _on_request(self, client: ControlClient, message: wire.Message) -> None:
        assert client.sandbox is not None
        request = validation.parse(message)
        if (handler := self._handlers.get(type(request))) is None:
            raise SwitchError("a sandboxed program cannot ask the switch for this: run the command outside the sandbox")
        handler(client, client.sandbox, request)


def _own_list(_: View, table: Table, entry: ProgramEntry, request: requests.GetAllowLists) -> list[Row]:
    if request.target is not None and not selection.matching(table, [entry], request.target):
        raise SwitchError("a sandboxed program sees only its own allow list: run `appswitch allow` without a name")
    return [allow_lists.row_of(entry)]


def _own_denials(view: View, table: Table, entry: ProgramEntry, _: requests.ListDenials) -> list[documents.Denial]:
    return [row for row in queries.denials(view, table) if row["program"] == entry.number]
