"""Keeps the focus (`model/apps/focus.py`) and the ports of `run --forward` up to date, and serves `app focus`.

A *copy* is one running application. It lives for as long as one of its programs or its *runner* does, which is the
process that starts and restarts them. The state is in the service table, where workers read it and the next supervisor
finds it.

When a copy loses the focus, the connections that browsers keep alive to it are closed. Otherwise a reload of
http://localhost:PORT would still show that copy. The worker has marked these connections when it delivered them
(`features/apps/worker/focus_mark.py`). Others stay open, such as those of named URLs, psql or a debugger.
"""

import logging
import os
import select
import signal
import socket
from collections.abc import Callable, Container
from contextlib import closing, suppress
from functools import partial

from appswitch.control.channel import messages
from appswitch.control.errors import SwitchError
from appswitch.control.requests import InheritRank, ReportCheckouts, ReportPartPorts, ReserveNames, SetFocus
from appswitch.features.apps.supervisor import focus_ports
from appswitch.features.apps.supervisor.assigned_ports import AssignedPorts
from appswitch.features.apps.supervisor.focus_ports import FocusPorts, Members
from appswitch.features.apps.supervisor.idle_ports import IdlePorts
from appswitch.features.apps.supervisor.program_ports import ProgramPorts
from appswitch.features.apps.worker import focus_mark
from appswitch.linux.events.timers import Timer
from appswitch.linux.process import procfs
from appswitch.model.apps import app_tags, folder_routing, page_routing
from appswitch.model.apps.focus import MAX_REMEMBERED, CopyKey, FocusState, PartPort, Rank, RankedCopy
from appswitch.model.apps.opening import Opening
from appswitch.model.apps.url_names import NameOwner, UrlNames
from appswitch.model.identity import Refusal, check_name
from appswitch.model.options.exposure import Exposure
from appswitch.switch import published_ports
from appswitch.switch.policy import cut_sockets, owners
from appswitch.switch.registry import ProgramEntry
from appswitch.switch.supervisor.context import SupervisorContext
from appswitch.switch.supervisor.control import ControlClient
from appswitch.switch.supervisor.workers.worker_barrier import WorkerBarrier
from appswitch.table import changes
from appswitch.table.store import Table
from appswitch.util.limits.bounded_dict import BoundedDict

log = logging.getLogger("appswitch.supervisor")

#: Seconds until a failed update is tried again.
_RETRY_DELAY = 1.0
_MAX_DIGEST_LENGTH = 64
_MAX_NAME_LENGTH = 253
_MAX_FOLDER_LENGTH = 1024
#: The maximum number of ports that the switch holds for one copy while their parts are down.
_MAX_PART_PORTS = 128
#: The maximum total length of the paths in a report of checkouts, and the maximum number of reports that wait.
_MAX_CHECKOUTS_LENGTH, _MAX_WAITING_REPORTS = 1 << 17, 256


class Focus:
    """`save` stores a program's entry for the next supervisor."""

    def __init__(self, context: SupervisorContext, save: Callable[[ProgramEntry], None]) -> None:
        self._context, self._loop = context, context.loop
        self.barrier = WorkerBarrier(context)
        self.idle_ports = IdlePorts(context, self.barrier, lambda: self._timer.start(0))
        self._assigned = AssignedPorts(context, save, self.idle_ports)
        self._ports = FocusPorts(self._assigned)
        self.program_ports = ProgramPorts(context, self._assigned)
        self._state = FocusState()
        self._stored = self._state.document()
        self._timer = Timer(self._loop, self.update)
        #: The pidfd of each copy's runner.
        self._runners: dict[CopyKey, int] = {}
        #: The ranks that copies which are about to start take over from those that they replace.
        self._inherited = BoundedDict[CopyKey, Rank](MAX_REMEMBERED)
        #: The application and the checkouts of copies that have no program yet.
        self._checkouts = BoundedDict[CopyKey, tuple[str, list[str]]](_MAX_WAITING_REPORTS)
        #: Reports new listeners, while a copy or a program forwards its ports.
        self._watcher: changes.Watcher | None = None
        #: The number of changes that have not taken effect yet, and how many of them still block their ports.
        self._unfinished = self._closing = 0
        self._waiting: list[ControlClient] = []
        #: The running names whose URLs the policy reserves for others.
        self._denied: set[NameOwner] = set()

    def open(self) -> None:
        """Continue with the previous supervisor's state, if there is any. The table must exist."""
        with closing(Table(self._context.run_dir.table)) as table:
            self._state = FocusState.from_document(table.focus())
        self._stored = self._state.document()
        for copy in self._state.copies:
            if copy.runner:
                self._watch_runner(copy, int(copy.runner.partition("@")[0]))
        watcher = changes.Watcher(self._context.run_dir.table, changes.ACCESS)
        self._loop.watch(watcher.fd, select.EPOLLIN, partial(self._on_policy, watcher))
        self.update()

    # Requests and events

    def handle(self, client: ControlClient, request: SetFocus) -> None:
        """Focus one of the client's own copies, and reply when that has taken effect."""
        if (copy := self._state.find((client.uid, request.file))) is None:
            raise SwitchError("none of its parts is running: start it with `appswitch app up`")
        self._state.choose(copy, forwards=request.forward)
        for key in [key for key in self._inherited if key[0] == client.uid]:  # this choice is the later one
            del self._inherited[key]
        client.busy = True
        self._waiting.append(client)
        self.update()

    def inherit_rank(self, client: ControlClient, request: InheritRank) -> None:
        if (copy := self._state.find((client.uid, request.file))) is not None:
            self._inherited[client.uid, request.successor[:_MAX_DIGEST_LENGTH]] = self._state.rank_of(copy)
        self._context.control.reply(client, {"ok": True})

    def reserve_names(self, client: ControlClient, request: ReserveNames) -> None:
        self._state.remember(client.uid, [check_name(name) for name in request.names[:MAX_REMEMBERED]])
        reported = list(request.applications.items())[-MAX_REMEMBERED:]
        applications = {check_name(name): application[:_MAX_NAME_LENGTH] for name, application in reported}
        self._state.remember_applications(client.uid, applications)
        if self._state.document() != self._stored:  # each command that starts a program reports them again
            self.update()
        self._context.control.reply(client, {"ok": True})

    def report_checkouts(self, client: ControlClient, request: ReportCheckouts) -> None:
        if sum(len(root) + 1 for root in request.roots) + len(request.application) > _MAX_CHECKOUTS_LENGTH:
            raise SwitchError("the repository has too many worktrees: remove some, or run `git worktree prune`")
        key = client.uid, request.file[:_MAX_DIGEST_LENGTH]
        report = folder_routing.as_text(request.application), list(map(folder_routing.as_text, request.roots))
        copy = self._state.find(key)
        if copy is None or (copy.application, copy.checkouts) != report:
            self._checkouts[key] = report
            if copy is not None:
                self.update()
        self._context.control.reply(client, {"ok": True})

    def report_part_ports(self, client: ControlClient, request: ReportPartPorts) -> None:
        """Replace the ports of one of the client's own copies. The reply says whether that has a runner yet."""
        copy = self._state.find((client.uid, request.file))
        if copy is not None and copy.runner:
            ports = [
                PartPort(port, name, *(folder_routing.as_text(text[:_MAX_NAME_LENGTH]) for text in texts))
                for port, name, *texts in request.ports[:_MAX_PART_PORTS]
                if name in copy.names
            ]
            copy.give_up({each.host_port for each in copy.part_ports} - {each.host_port for each in ports})
            copy.part_ports, copy.folder = ports, folder_routing.as_text(request.folder[:_MAX_FOLDER_LENGTH])
            self.update()
        self._context.control.reply(client, {"ok": True, "is_known": bool(copy and copy.runner)})

    def close_port(self, entry: ProgramEntry, opened: Opening) -> None:
        """Take a port from a program whose options no longer have it."""
        if (copy := self._state.find(entry.copy)) is not None:
            copy.give_up([opened.host_port])  # the update renews the claim of any other program
        fds = self._assigned.release(entry, [place for place in opened.places() if place in entry.places])
        self.barrier.wait(partial(self._loop.close_later, fds))
        self.update()

    def check_url(self, entry: ProgramEntry) -> list[str]:
        """Return the warnings for a program that opens a port. Raises Refusal if its URL is another user's."""
        wanted = NameOwner(entry.identity.name or "", entry.identity.uid)
        starting = [
            NameOwner(other.identity.name or "", other.identity.uid)
            for other in self._context.registry.entries.values()
            if other.options.open and not other.attached
        ]
        names = UrlNames([*self._state.running, *starting, wanted], {})
        if reason := names.refusal(*wanted):
            option = "`appswitch app up --as NAME`" if entry.copy else "--name"
            raise Refusal(f"{reason}: choose another name with {option}")
        warning = names.collision(wanted.name)
        # An application's runner reports it itself.
        return [warning] if warning and app_tags.MANAGED not in dict(entry.identity.tags) else []

    def withheld(self, entry: ProgramEntry) -> dict[Exposure, str]:
        """Return the ports of `--expose` that a new program must start without, each with a warning."""
        return published_ports.withheld(entry, self._state, self._context.registry.entries.values())

    def on_change(self, entries: list[ProgramEntry]) -> None:
        """Handle the start or exit of programs."""
        if any(entry.copy or entry.declared_ports or entry.options.forward for entry in entries):
            self.update()

    def on_page_request(self, message: messages.PageUsesLocalhost) -> None:
        """Have a copy's output say that its page uses localhost, once for as long as the copy runs."""
        copy = self._state.find((message.uid, message.file))
        if copy is None or copy.has_page_notice:
            return
        programs = (entry for entry in self._context.registry.attached() if entry.copy == copy.key)
        if (entry := max(programs, key=partial(_fitness_for_notice, message.page_port), default=None)) is not None:
            notice = messages.Notice(entry.number, page_routing.notice(message.host_port))
            self._context.children.send(self._context.roles.workers[entry.worker], notice, entry.number)
            copy.has_page_notice = True
            self.update()

    def _on_policy(self, watcher: changes.Watcher, _events: int) -> None:
        watcher.clear()
        if self._state.running or self._denied:
            self.update()

    # Updating

    def update(self) -> None:
        """Rank the running copies, move ports to where they belong, and write the result to the table."""
        try:
            with closing(Table(self._context.run_dir.table)) as table:
                self._update(table)
        except OSError as error:
            log.error("cannot update the focus, will retry: %s", error)
            self._timer.start(_RETRY_DELAY)
            reason = f"the switch cannot record the focus ({error.strerror}): free space in {self._context.run_dir}"
            self._answer({"ok": False, "error": reason})
        if not self._unfinished:
            self._answer({"ok": True})

    def _update(self, table: Table) -> None:
        state, members = self._state, self._update_copies()
        self._update_urls(table)
        self._watch_listeners(any(copy.forwards for copy in state.copies) or bool(self.program_ports.programs()))
        forwarding = (copy.key for copy in state.copies if copy.forwards)
        wanted = {key: focus_ports.listening(table, members.get(key, [])) for key in forwarding}
        if fds := self._ports.revoke(state, members, wanted):
            self._closing += 1
            self.barrier.wait(partial(self._close, fds, self._begin()))
        if not self._closing and self._ports.grant(state, members, wanted):
            self.barrier.wait(self._begin())
        focus_ports.record_exposed(table, members)
        if (document := state.document()) != self._stored:
            table.set_focus(document)
            before, self._stored = FocusState.from_document(self._stored), document
            self._close_stale_connections(before, members)
        if not self.program_ports.update(table, state):
            self._timer.start(0)
        if not self._closing:
            self.idle_ports.update({each.host_port: copy.uid for copy in state.copies for each in copy.part_ports})

    def _update_copies(self) -> Members:
        """Add new copies and drop those that have ended. Return the programs of each."""
        state = self._state
        members: Members = {}
        for entry in sorted(self._context.registry.attached(), key=lambda entry: entry.since):
            if (name := entry.identity.name) is None:
                continue
            if entry.copy is not None:
                members.setdefault(entry.copy, []).append(entry)
            elif entry.options.open:
                state.remember(entry.identity.uid, [name])
        state.copies = [copy for copy in state.copies if copy.key in members or copy.key in self._runners]
        for key, entries in members.items():
            if (copy := state.find(key)) is None:
                state.add(copy := RankedCopy(*key), self._inherited.pop(key, None))
            items = [item for entry in entries for item in entry.declared_ports]
            names = [entry.identity.name or "" for entry in entries]
            copy.remember(names, (place for item in items for place in item.places()))
            state.remember(copy.uid, names)
            state.remember_applications(copy.uid, dict.fromkeys(copy.names, ""))
            managed = [entry for entry in entries if app_tags.MANAGED in dict(entry.identity.tags)]
            if managed and key not in self._runners:
                with suppress(OSError):  # it has exited
                    self._watch_runner(copy, *procfs.stat_numbers(managed[-1].pid, procfs.STAT_PARENT))
        for copy in state.copies:
            if not copy.runner:
                copy.part_ports = []
            ports = (Opening(each.host_port, each.host_port) for each in copy.part_ports)
            copy.remember((), (place for port in ports for place in port.places()))
            if (report := self._checkouts.pop(copy.key, None)) is not None:
                copy.application, copy.checkouts = report
        return members

    def _update_urls(self, table: Table) -> None:
        """Record the names that have a URL. Those whose URL the policy reserves for others have none."""
        entries = sorted(self._context.registry.attached(), key=lambda entry: entry.since)
        identities = (entry.identity for entry in entries if entry.options.open or entry.copy)
        wanted = [NameOwner(identity.name, identity.uid) for identity in identities if identity.name]
        wanted += [NameOwner(name, copy.uid) for copy in self._state.copies for name in copy.names]
        denials = {owner: denial for owner in set(wanted) if (denial := owners.url_refusal(table, *owner))}
        for owner in denials.keys() - self._denied:
            log.warning("%s has no URL: %s", owner.name, denials[owner].rule)
        self._denied = set(denials)
        self._state.set_running(owner for owner in wanted if owner not in denials)

    def _watch_runner(self, copy: RankedCopy, pid: int) -> None:
        """Keep a copy for as long as this process runs, if that is its runner, and the recorded one if there is any."""
        recorded, copy.runner = copy.runner, ""
        with suppress(OSError):
            runner = f"{pid}@{procfs.stat_numbers(pid, procfs.STAT_START_TIME)[0]}"
            if procfs.process_name(pid) == app_tags.RUNNER and recorded in ("", runner):
                self._runners[copy.key], copy.runner = os.pidfd_open(pid), runner
                self._loop.watch(self._runners[copy.key], select.EPOLLIN, partial(self._on_runner_exit, copy))

    def _on_runner_exit(self, copy: RankedCopy, _events: int) -> None:
        self._loop.close_later([self._runners.pop(copy.key)])
        copy.runner = ""
        self.update()

    def _watch_listeners(self, is_needed: bool) -> None:
        if is_needed and self._watcher is None:
            self._watcher = changes.Watcher(self._context.run_dir.table, changes.SERVICES)
            self._loop.watch(self._watcher.fd, select.EPOLLIN, self._on_listeners)
        elif not is_needed and self._watcher is not None:
            self._loop.close_later([self._watcher.fd])  # the next change removes the FIFO
            self._watcher = None

    def _on_listeners(self, _events: int) -> None:
        if self._watcher is not None:
            self._watcher.clear()
            self.update()

    # Waiting for the effect

    def _begin(self) -> Callable[[], None]:
        """Count a change that takes time. Return the function to call when it is done."""

        def finish() -> None:
            self._unfinished -= 1
            self._timer.start(0)

        self._unfinished += 1
        return finish

    def _close(self, fds: list[int], finish: Callable[[], None]) -> None:
        """Close sockets that the workers have closed. Their ports are free once the keeper has done so too."""

        def on_closed() -> None:
            self._closing -= 1
            finish()

        self._loop.close_later(fds)
        self._context.keeper.sync(lambda: self._context.forks.after_children_closed(partial(self._soon, on_closed)))

    def _soon(self, callback: Callable[[], None]) -> None:
        self._loop.call_later(0, callback)

    def _close_stale_connections(self, before: FocusState, members: Members) -> None:
        """Make browsers reconnect at the ports that now lead to another copy. That is slow, so a child does it."""
        winners = self._state.winners()
        lost: dict[CopyKey, set[int]] = {}
        for (uid, port), copy in before.winners().items():
            if copy.key in members and ((uid, port) not in winners or winners[uid, port].key != copy.key):
                lost.setdefault(copy.key, set()).add(port)
        for key, ports in lost.items():
            work, finish = partial(_shut_down_marked, members[key], ports), self._begin()
            fds = [entry.diags.queries for entry in members[key]]
            try:
                self._context.forks.spawn("appswitch-focus", work, fds, signal.SIGTERM, partial(_call, finish))
            except OSError as error:
                log.error("cannot close the connections to the copy that has lost the focus: %s", error)
                finish()

    def _answer(self, reply: dict[str, object]) -> None:
        waiting, self._waiting = self._waiting, []
        for client in waiting:
            if client in self._context.control:  # it is still connected
                self._context.control.finish(client, reply)


def _shut_down_marked(entries: list[ProgramEntry], host_ports: Container[int]) -> None:
    """Shut down the marked connections that these programs got at these ports of the host."""
    for sock in cut_sockets.program_sockets(entries):
        with suppress(OSError):  # the client has reset it
            if sock.family != socket.AF_UNIX and focus_mark.has(sock.fileno()) and sock.getsockname()[1] in host_ports:
                sock.shutdown(socket.SHUT_RDWR)


def _fitness_for_notice(page_port: int, entry: ProgramEntry) -> tuple[bool, bool, bool]:
    """Prefer a part that serves the page, then any part that has a port, to a command of `app run`."""
    ports = {place.host_port for place in entry.places}
    return app_tags.MANAGED in dict(entry.identity.tags), page_port in ports, bool(ports)


def _call(function: Callable[[], None], _status: object) -> None:
    function()
