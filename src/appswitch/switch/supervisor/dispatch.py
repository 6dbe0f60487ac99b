"""Passes each control request to the handler of its type, in the supervisor or in a forked process."""

from collections.abc import Callable
from contextlib import closing
from functools import partial
from typing import Any

from appswitch.control.errors import SwitchError
from appswitch.control.requests import ControlRequest
from appswitch.linux.process import priority
from appswitch.switch.queries.view import View
from appswitch.switch.supervisor.children.query_processes import QueryProcesses
from appswitch.switch.supervisor.context import SupervisorContext
from appswitch.switch.supervisor.control import ControlClient
from appswitch.table.store import Table


class Dispatcher:
    """Holds one handler for each type of request. `view` returns a snapshot of the supervisor's state.

    `measure` brings the health in that snapshot up to date, and then calls its argument.
    """

    def __init__(
        self, context: SupervisorContext, view: Callable[[], View], measure: Callable[[Callable[[], None]], None]
    ) -> None:
        self._control = context.control
        self._measure = measure
        self._processes = QueryProcesses(context.control, view, context.forks)
        self._handlers: dict[type[ControlRequest], Callable[[ControlClient, Any], None]] = {}

    def dispatch(self, client: ControlClient, request: ControlRequest) -> None:
        """Call the request's handler. Raises SwitchError if that refuses, or belongs to a missing feature."""
        if (handler := self._handlers.get(type(request))) is None:
            raise SwitchError("this switch runs without the feature that answers the request: use `appswitch up`")
        handler(client, request)

    def on[R: ControlRequest](self, kind: type[R], handler: Callable[[ControlClient, R], None]) -> None:
        """Add a handler that runs in the supervisor. It replies now or later, or raises SwitchError to refuse."""
        self._handlers[kind] = handler

    def forked[R: ControlRequest](self, kind: type[R], answer: Callable[[View, R], object]) -> None:
        """Add a handler that may be slow. It runs in a forked process, and returns its result."""
        self.on(kind, lambda client, request: self._processes.ask(client, request, lambda view: answer(view, request)))

    def query[R: ControlRequest](self, kind: type[R], answer: Callable[[View, Table, R], object]) -> None:
        """Add a forked handler that reads the table."""
        self.on(kind, lambda client, request: self.run_query(client, request, answer))

    def small_query[R: ControlRequest](
        self, kind: type[R], answer: Callable[[View, Table, R], object], is_small: Callable[[R], bool]
    ) -> None:
        """Like `query`, but answer the owner's small requests at once. A fork would take ten times as long."""

        def read(request: R, view: View) -> object:
            with closing(Table(view.run_dir.table)) as table:
                return answer(view, table, request)

        def handle(client: ControlClient, request: R) -> None:
            is_quick = client.is_owner_or_root and is_small(request)
            if not (is_quick and self._processes.answer_at_once(client, request, partial(read, request))):
                self.run_query(client, request, answer)

        self.on(kind, handle)

    def run_query[R: ControlRequest](
        self, client: ControlClient, request: R, answer: Callable[[View, Table, R], object]
    ) -> None:
        """Answer one request in a forked process that reads the table. Raises SwitchError if the fork fails."""
        self._processes.ask(client, request, lambda view: _read_table(answer, view, request))

    def listing[R: ControlRequest](self, kind: type[R], answer: Callable[[View, Table], object]) -> None:
        """Add a forked handler that reads the table, for a request without arguments."""
        self.query(kind, lambda view, table, _: answer(view, table))

    def measure_before(self, *kinds: type[ControlRequest]) -> None:
        """Make the handlers of these requests wait until the switch's health has been measured."""
        for kind in kinds:
            self._handlers[kind] = partial(self._start_measuring, self._handlers[kind])

    def _start_measuring[R: ControlRequest](
        self, handler: Callable[[ControlClient, R], None], client: ControlClient, request: R
    ) -> None:
        def on_measured() -> None:
            if client in self._control:
                try:
                    handler(client, request)
                except SwitchError as error:
                    self._control.refuse(client, str(error))

        client.busy = True
        self._measure(on_measured)


def _read_table[R: ControlRequest](answer: Callable[[View, Table, R], object], view: View, request: R) -> object:
    priority.reset_priority()
    with closing(Table(view.run_dir.table, readonly=True)) as table:  # closing it frees a reader slot
        return answer(view, table, request)
