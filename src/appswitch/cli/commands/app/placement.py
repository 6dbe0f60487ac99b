"""Carries out the decision of `app.copy.reconcile` for the subcommands that start parts.

It chooses the switch and the directory of a copy, and stops the copies that this one replaces.
"""

import os
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from appswitch.app import session, status
from appswitch.app.copy import discovery, folder_lock, reconcile
from appswitch.app.copy.discovery import Copy
from appswitch.app.copy.reconcile import Existing, Wanted
from appswitch.app.parts import readiness
from appswitch.app.plan import Plan
from appswitch.app.store.state import CopyRecord, StateDir
from appswitch.cli.commands.app import copy as app_copy
from appswitch.cli.commands.app import deploy, hosts, old_switches, stop, switches
from appswitch.cli.main import print_stderr
from appswitch.cli.parsing.options import Values
from appswitch.control import client, paths, state_homes
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.control.requests import InheritRank


class CopyPlacement:
    """The place of one plan's copy. It holds the folder's lock until `close`. The methods raise SwitchError.

    `state` is the copy's directory. `command` is the subcommand: only `up` renames a copy, and `run` replaces none
    while one fits. A command that runs inside a copy can only continue that one.
    """

    def __init__(self, values: Values, plan: Plan, command: str) -> None:
        self._values = values
        self._plan = plan
        enclosing = app_copy.enclosing(values)
        self._is_inside = enclosing is not None and enclosing[1].digest == plan.digest and plan.sandbox is None
        if not self._is_inside:
            switches.check_not_nested()
        self._origin = discovery.origin_for(Path(plan.file))
        if self._origin.folder is None:
            raise SwitchError(f"the folder of {plan.file} was removed just now: make it again")
        self._lock = folder_lock.acquire(discovery.lasting_folder(Path(plan.file)) or self._origin.folder)
        if not self._is_inside:
            old_switches.free_run_dir(values)

        self._live = app_copy.live_copies(values)
        existing = [self._describe(copy, record) for copy, record in self._live]
        target = self._target(existing, command)
        decision = reconcile.decide(target, existing)
        if decision.refusal:
            raise SwitchError(decision.refusal)
        kept = None if decision.keep is None else self._live[decision.keep]
        is_running = decision.keep is not None and existing[decision.keep].has_runner
        replace = {} if command == "run" and is_running else decision.replace
        for index, (copy, record) in enumerate(self._live):
            may_be_own = index == decision.keep or (record.file == plan.file and not values.flag("--as"))
            if may_be_own and index not in replace:  # a runner that is too old may not say whether --as has named it
                session.current_status(copy, record)  # raises IncompatibleRunner before anything has changed
        if replace or not is_running:
            switches.check_not_nested()
        self._replaced = [(self._live[index], reason) for index, reason in replace.items()]
        #: The keys of the parts that run in the replaced copies.
        self.replaced_keys = {
            row.key
            for index in replace
            for row in self._live[index][1].parts
            if existing[index].has_runner and row.state != status.STOPPED
        }

        own = [kept, *self.replaced] if kept else self.replaced
        run_dir = switches.ensure(values, plan, own, [each for each in self._live if each not in own])
        first = own[0] if own else None
        self.state = StateDir(run_dir, plan.name, first[0].home if first else paths.user_state(os.environ))
        self._previous = first
        self._origin = target.origin._replace(run_dir=run_dir.path)
        if decision.keep is not None and existing[decision.keep].origin.has_default_switch:
            self._origin = self._origin._replace(has_default_switch=True)  # even if this command has named it
        self.host_parts = hosts.HostParts(values, plan, self.state, self.previous_record())

    @property
    def replaced(self) -> list[Copy]:
        return [copy for copy, _ in self._replaced]

    @property
    def has_default_name(self) -> bool:
        return self._origin.has_default_name

    def former_repository(self) -> str:
        """Return where the repository of a replaced copy was, if it has moved since. Otherwise return ""."""
        former = (discovery.origin_of(*each).repository for each in self.replaced)
        return next((path for path in former if path and path != self._origin.repository), "")

    def previous_record(self) -> CopyRecord:
        """Return the record of the copy that this one continues or replaces, or else that of its own last run."""
        copy, saved = self._previous or (self.state, self.state.read())
        if saved is None or (self._previous is None and saved.digest != self._plan.digest):
            return CopyRecord(self._plan.name, self._plan.file)
        return app_copy.current_record(copy, saved, for_stopping=True)

    def without_replaced(self, observed: readiness.Observation) -> readiness.Observation:
        """Return what the switch will report once the replaced copies have stopped."""
        digests = {record.digest for _, record in self.replaced}
        leaving = [program for digest in digests for program in observed.own_programs(digest) if program.managed]
        return observed._replace(programs=tuple(program for program in observed.programs if program not in leaving))

    def make_room(self) -> None:
        """Stop the replaced copies, and any unreachable switch that holds one of the plan's ports."""
        for copy, record in self._live:
            is_other = record.digest != self._plan.digest and (copy, record) not in self.replaced
            if is_other and (copy.run_dir, copy.name) == (self.state.run_dir, self.state.name) and copy.has_runner():
                raise name_in_use_error(self._plan.name, record.file)
        for copy, record in self.replaced:
            if copy.has_runner():
                deploy.check_no_step_runs(self._plan, record.parts)
        for (copy, record), reason in self._replaced:
            pass_on_focus(copy.run_dir, record.digest, self._plan.digest)
            print_stderr(f"stopping {record.name} first, because {reason.value}")
            if survivors := stop.stop_copy(copy, record, None, timeout=None):
                raise SwitchError(stop.survivors_message(survivors))
        if not self._is_inside:
            old_switches.free_ports(self._values, self._plan, self.state.run_dir, self._live)

    def save(self, keys: Sequence[str]) -> None:
        """Store how the copy was started and with which parts, and let shells with another environment find it."""
        self.host_parts.save(keys)
        self.state.write_origin(self._origin)
        self.state.write_command(self._plan.command)
        is_lasting = self._origin.has_default_switch or self._origin.is_sandboxed
        state_homes.record(self.state.home, self.state.run_dir, permanently=is_lasting)

    def close(self) -> None:
        self._lock.close()

    def _describe(self, copy: StateDir, record: CopyRecord) -> Existing:
        has_runner = copy.has_runner()
        is_cut_off = has_runner and record.digest == self._plan.digest and discovery.is_cut_off(copy, record)
        existing = discovery.describe(copy, record, Path(self._plan.file), self._plan.name)
        return existing._replace(has_runner=has_runner, is_cut_off=is_cut_off)

    def _target(self, existing: Sequence[Existing], command: str) -> Wanted:
        plan, values = self._plan, self._values
        has_default_name = not values.flag("--as")
        if command != "up" or self._is_inside:  # these take the name of a running copy, which may be that of `up --as`
            namesakes = (each.origin.has_default_name for each in existing if each.name == plan.name)
            has_default_name = next(namesakes, has_default_name)
        origin = self._origin._replace(
            run_dir=switches.run_dirs(values)[0].path,
            has_default_switch=not switches.is_named(values),
            has_default_name=has_default_name,
            is_sandboxed=plan.sandbox is not None,
            application=plan.application,
        )
        return Wanted(plan.name, plan.file, origin, may_leave_sandbox=values.flag("--no-sandbox"))


def pass_on_focus(run_dir: RunDir, digest: str, successor: str) -> None:
    """Give the next copy with the digest `successor` the place of a running copy in the order of the focus."""
    with suppress(SwitchError):  # the copy has lost its switch
        client.request(run_dir, InheritRank(file=digest, successor=successor))


def name_in_use_error(name: str, file: str) -> SwitchError:
    return SwitchError(
        f"the name {name} is in use by {file}: give this copy another name with --as NAME, or stop that one"
    )
