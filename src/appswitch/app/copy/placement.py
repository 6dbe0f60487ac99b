"""Finds the place of a copy's next run: its switch, its directory and its record, and the runs that it replaces.

`reconcile.py` decides which run is kept, and which are replaced.
"""

import os
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from appswitch.app import session, status
from appswitch.app.copy import (
    data_folders,
    deploy,
    discovery,
    folder_lock,
    hosts,
    old_switches,
    preparation,
    reconcile,
    stopping,
    switches,
)
from appswitch.app.copy.choices import Intent
from appswitch.app.copy.discovery import Run
from appswitch.app.copy.locate import Copy
from appswitch.app.copy.reconcile import Decision, Existing, Misfit, Wanted
from appswitch.app.copy.switches import FindSwitch
from appswitch.app.file import start_command
from appswitch.app.parts import readiness
from appswitch.app.plan import Plan
from appswitch.app.store import state
from appswitch.app.store.records import CopyRecord
from appswitch.app.store.state import RunStatus, StateDir
from appswitch.control import client, paths, state_homes
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.control.requests import InheritRank
from appswitch.util.text.diagnostics import print_stderr


class CopyPlacement:
    """The place of one plan's run. It holds the folder's lock until `close`. The methods raise SwitchError.

    Use `acquire` to get one. A command that runs inside a copy can only continue that copy's run.
    """

    #: The run's directory, and the run that it continues or replaces.
    state: StateDir
    previous: Run | None
    #: The keys of the parts that run in the replaced copies.
    replaced_keys: set[str]

    def __init__(self, copy: Copy, plan: Plan) -> None:
        self._copy, self._copies, self._plan = copy, copy.copies, plan

    @classmethod
    def acquire(cls, copy: Copy, plan: Plan, intent: Intent, find_switch: FindSwitch) -> CopyPlacement:
        """Wait for the folder's lock, choose the run's place, see that its switch runs, and register the copy."""
        placement = cls(copy, plan)
        placement._lock_folder()
        placement._choose_place(intent, find_switch)
        placement._load_copy()
        return placement

    def _lock_folder(self) -> None:
        copy, plan = self._copy, self._plan
        enclosing = self._copies.enclosing()
        self._is_inside = enclosing is not None and enclosing.digest == plan.digest and plan.sandbox is None
        if not self._is_inside:
            switches.check_not_nested()
        if (folder := discovery.lasting_folder(copy.file)) is None or not copy.file.parent.is_dir():
            raise SwitchError(f"the folder of {plan.file} was removed just now: make it again")
        self._lock = folder_lock.acquire(folder)
        if not self._is_inside:
            old_switches.free_run_dir(self._copies)
        self._copies.refresh()  # the lock's last holder may have started or stopped the copy

    def _choose_place(self, intent: Intent, find_switch: FindSwitch) -> None:
        """Decide which live runs are continued or replaced, and which switch serves this run."""
        plan = self._plan
        self._live = self._copies.live_runs()
        existing = list(map(self._describe, self._live))
        wanted = self._wanted(existing, intent)
        kept, self._replaced = self._resolve(reconcile.decide(wanted, existing), existing, intent)
        self.replaced_keys = {
            row.key
            for run in self.replaced
            for row in run.status.parts
            if existing[self._live.index(run)].has_runner and row.state != status.STOPPED
        }

        own = [kept, *self.replaced] if kept else self.replaced
        run_dir = switches.ensure(self._copies, plan, find_switch, own, [run for run in self._live if run not in own])
        self.previous = own[0] if own else None
        self.state = StateDir(run_dir, plan.name, own[0].state.home if own else paths.user_state(os.environ))
        has_default_switch = wanted.origin.has_default_switch or bool(kept and kept.origin.has_default_switch)
        self._origin = wanted.origin._replace(run_dir=run_dir.path, has_default_switch=has_default_switch)

    def _load_copy(self) -> None:
        """Register the copy, and read what its earlier runs have left."""
        self.record = self._register()
        #: Where the copy's singletons were last started.
        self.data_folders = data_folders.last_used(self._plan, self.previous or self._last_run())
        self.host_parts = hosts.HostParts(self._copy, self._plan, self.state, self.previous_status())

    @property
    def replaced(self) -> list[Run]:
        return list(self._replaced)

    def previous_status(self) -> RunStatus:
        """Return the status of the run that this one continues or replaces, or else that of its own last run."""
        run = self.previous or self._last_run()
        return run.current_status(for_stopping=True) if run else RunStatus(self._plan.name, self._plan.file)

    def others(self) -> list[Run]:
        """Return the live runs that are neither this copy's nor replaced."""
        return [run for run in self._live if run.digest != self._plan.digest and run not in self._replaced]

    def without_replaced(self, observed: readiness.Observation) -> readiness.Observation:
        """Return what the switch will report once the replaced copies have stopped."""
        digests = {run.digest for run in self.replaced}
        leaving = [program for digest in digests for program in observed.own_programs(digest) if program.managed]
        return observed._replace(programs=tuple(program for program in observed.programs if program not in leaving))

    def make_room(self) -> None:
        """Stop the replaced runs, and any unreachable switch that holds one of the plan's ports."""
        for run in self.others():
            if (run.run_dir, run.name) == (self.state.run_dir, self.state.name) and run.state.has_runner():
                raise name_in_use_error(self._plan.name, run.status.file)
        for run in self.replaced:
            if run.state.has_runner():
                deploy.check_no_step_runs(self._plan, run.status.parts)
        for run, reason in self._replaced.items():
            pass_on_focus(run.run_dir, run.digest, self._plan.digest)
            print_stderr(f"stopping {run.name} first, because {reason.value}")
            if survivors := stopping.stop(run, None, timeout=None):
                raise SwitchError(stopping.survivors_message(survivors))
        if not self._is_inside:
            old_switches.free_ports(self._copies, self._plan, self.state.run_dir, self._live)

    def save(self, keys: Sequence[str]) -> None:
        """Store that the run starts with these parts, and let shells with another environment find it."""
        self.host_parts.save(keys)
        self._save_origin(self._copy.kept_env_files)
        is_lasting = self._origin.has_default_switch or self._origin.is_sandboxed
        state_homes.record(self.state.home, self.state.run_dir, permanently=is_lasting)

    def save_accepted(self, starting: Sequence[str]) -> None:
        """Store what applies now that the runner has accepted the plan, in which these parts start anew."""
        self.data_folders = self.data_folders | data_folders.planned(self._plan, starting)
        self._save_origin(self._copy.env_files)

    def prune(self) -> None:
        """Remove the logs and the records of the copies that are gone for good."""
        state.prune(self.state.run_dir, self.state.home)
        self._copies.registry.remove_unused()

    def close(self) -> None:
        self._lock.close()

    def _save_origin(self, env_files: Sequence[Path] | None) -> None:
        origin = self._origin._replace(
            env_files=None if env_files is None else tuple(map(str, env_files)),
            command=tuple(self._plan.command),
            singletons=self.data_folders,
        )
        self.record = self._copies.registry.set_origin(self.record, self.state.path, origin)

    def _resolve(
        self, decision: Decision, existing: Sequence[Existing], intent: Intent
    ) -> tuple[Run | None, dict[Run, Misfit]]:
        """Return the run to keep and those to replace, if this command may carry out the decision."""
        if decision.refusal:
            raise SwitchError(decision.refusal)
        is_running = decision.keep is not None and existing[decision.keep].has_runner
        replace = {} if intent is Intent.RUN and is_running else decision.replace
        for index, run in enumerate(self._live):
            may_be_own = index == decision.keep or (run.file == self._copy.file and self._copy.choices.name is None)
            if may_be_own and index not in replace:  # a runner that is too old may not say whether --as has named it
                session.current_status(run.state, run.status)  # raises IncompatibleRunner before anything has changed
        if replace or not is_running:
            switches.check_not_nested()
        kept = None if decision.keep is None else self._live[decision.keep]
        return kept, {self._live[index]: reason for index, reason in replace.items()}

    def _register(self) -> CopyRecord:
        """Store where the copy is now. The record says where it was, so its repository's settings follow it first."""
        copy, is_confined = self._copy, self._plan.sandbox is not None
        if not is_confined:
            self._copies.settings_of(copy.file.parent).update()
        has_default_name = self._origin.has_default_name or copy.name == copy.confiner.default_name()
        as_name = "" if has_default_name else copy.name
        return self._copies.registry.register(
            copy.file,
            copy.name,
            as_name,
            self.state.home,
            is_confined=is_confined,
            needs_setup=preparation.is_due(copy),
        )

    def _last_run(self) -> Run | None:
        saved = self.state.read()
        if saved is None or saved.digest != self._plan.digest:
            return None
        return Run(self.state, saved, self._copies.registry.of_run(self.state.path, saved.file))

    def _describe(self, run: Run) -> Existing:
        existing = self._copies.describe(run, self._copy.file, self._plan.name)
        if not self._copies.may_be_meant(existing, self._copy.file, self._plan.name):
            return existing  # the decision ignores it, so its runner need not be woken
        has_runner = run.state.has_runner()
        is_cut_off = has_runner and run.digest == self._plan.digest and run.is_cut_off()
        return existing._replace(has_runner=has_runner, is_cut_off=is_cut_off)

    def _wanted(self, existing: Sequence[Existing], intent: Intent) -> Wanted:
        plan, choices = self._plan, self._copy.choices
        has_default_name = choices.name is None
        if intent is not Intent.UP or self._is_inside:  # these take the name of a run, which may be that of `up --as`
            namesakes = (each.origin.has_default_name for each in existing if each.name == plan.name)
            has_default_name = next(namesakes, has_default_name)
        origin = discovery.origin_for(self._copy.file)._replace(
            run_dir=self._copies.run_dirs[0].path,
            has_default_switch=not self._copies.is_switch_named,
            has_default_name=has_default_name,
            is_sandboxed=plan.sandbox is not None,
            application=plan.application,
        )
        return Wanted(plan.name, plan.file, origin, may_leave_sandbox=choices.sandbox.is_on is False)


def pass_on_focus(run_dir: RunDir, digest: str, successor: str) -> None:
    """Give the next run with the digest `successor` the place of a running one in the order of the focus."""
    with suppress(SwitchError):  # the copy has lost its switch
        client.request(run_dir, InheritRank(file=digest, successor=successor))


def name_in_use_error(name: str, file: str) -> SwitchError:
    return SwitchError(
        f"the name {name} is in use by {start_command.shown_path(file)}: give this copy another name with --as NAME, "
        "or stop that one"
    )
