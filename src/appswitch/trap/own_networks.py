"""Knows which of a worker's programs have added devices, routes or firewall rules to their network namespaces.

Only programs that are root in their namespace can do that, so only theirs are watched. A change takes the program's
connects to the outside away from the C core, until Python has found that it concerns none of them.
"""

import logging
from collections.abc import Callable
from functools import partial

from appswitch.launch.namespace_setup import DEVICE
from appswitch.linux.network.additions import NOTHING_ADDED, Additions, AdditionsWatch
from appswitch.linux.network.route_lookup import FoundRoute, RouteQuery
from appswitch.trap.decisions import Decisions
from appswitch.trap.events import Events
from appswitch.trap.options import KERNEL
from appswitch.trap.program import TrappedProgram

log = logging.getLogger("appswitch.worker")


class OwnNetworks:
    def __init__(self, events: Events, decisions: Decisions) -> None:
        self._events = events
        self._decisions = decisions
        #: The watches by program. One is None while it could not be opened, which each use then tries again.
        self._watches: dict[int, AdditionsWatch | None] = {}
        self._stops: dict[int, list[Callable[[], object]]] = {}

    def attach(self, program: TrappedProgram, *, has_run: bool) -> None:
        """Start watching a program that can change its network. If it `has_run` under another worker, it may have."""
        if program.options.generator == KERNEL:  # its TCP uses the host's devices
            return
        try:
            watch = self._open(program)
        except PermissionError as error:
            log.warning("the own routes and firewall rules of %s will not apply: %s", program.identity.label, error)
        except OSError:
            self._watches[program.number] = None
        else:
            if not has_run and program.container is None:  # an exec joins its container's namespace
                watch.known = NOTHING_ADDED

    def detach(self, program: TrappedProgram) -> None:
        for stop in self._stops.pop(program.number, ()):
            stop()
        if (watch := self._watches.pop(program.number, None)) is not None:
            watch.close()

    def additions(self, program: TrappedProgram) -> Additions:
        """Return what the program has added. Raises OSError."""
        if program.number not in self._watches:
            return NOTHING_ADDED
        watch = self._watches[program.number] or self._open(program)
        known = watch.known
        if (current := watch.current()) is not known:
            self._decisions.forget_plans(program)
        return current

    def route(self, program: TrappedProgram, query: RouteQuery) -> FoundRoute:
        """Look a route up in the namespace of a program that has `additions`. Raises OSError."""
        watch = self._watches[program.number]
        assert watch is not None
        return watch.route(query)

    def _open(self, program: TrappedProgram) -> AdditionsWatch:
        watch = AdditionsWatch(program.diag, DEVICE, is_container=program.container is not None)
        self._watches[program.number] = watch
        on_report = self._events.owned_by(program.number, partial(self._on_report, program, watch))
        self._stops[program.number] = [self._events.on_readable(fd, on_report) for fd in watch.fds]
        return watch

    def _on_report(self, program: TrappedProgram, watch: AdditionsWatch) -> None:
        self._decisions.forget_plans(program)
        watch.take_reports()
