"""Compares a copy's plan with what runs, and returns the `CopyChange` that `up`, `restart` or `run` makes.

Nothing is stopped or started yet, except for the switch. The functions raise SwitchError.
"""

import shlex
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from appswitch.app import status
from appswitch.app.copy import command_ports, data_folders, docker
from appswitch.app.copy.choices import Intent
from appswitch.app.copy.locate import Copy
from appswitch.app.copy.placement import CopyPlacement
from appswitch.app.copy.switches import FindSwitch
from appswitch.app.file import loader, releases
from appswitch.app.parts import readiness
from appswitch.app.plan import Plan, select_instances
from appswitch.app.store.state import RunStatus
from appswitch.control.errors import SwitchError


class CopyChange(NamedTuple):
    """The parts in `keys` are to run as `plan` says, and those in `restart` are replaced in any case."""

    intent: Intent
    placement: CopyPlacement
    plan: Plan  # with the copy's Docker
    keys: list[str]
    distributed: bool  # other parts run on other hosts
    restart: Sequence[str] = ()
    numbers: Mapping[str, Sequence[int]] = {}  # for the parts of which only some instances were named
    runs_elsewhere: bool = False  # this host has none of the parts, and starts none

    def running(self) -> set[str]:
        """Return the keys of the parts that have a runner's process, or will get one."""
        run = self.placement.previous
        return {row.key for row in run.status.parts if row.state != status.STOPPED} if run else set()

    def starting(self) -> list[str]:
        """Return the keys of the parts that run as planned afterwards. A restart spares those that it does not name."""
        if self.intent is Intent.UP or self.placement.replaced or not self.placement.state.has_runner():
            return self.keys
        return [key for key in self.keys if key in self.restart or (self.restart and key not in self.running())]


def for_up(copy: Copy, plan: Plan, parts: Sequence[str], find_switch: FindSwitch) -> CopyChange:
    """Return the change that starts the named parts and their dependencies, or all parts."""
    docker.check_choice(copy, plan)
    distributed = copy.choices.only
    keys = plan.select(parts, with_needs=not distributed)
    placement = CopyPlacement.acquire(copy, plan, Intent.UP, find_switch)
    if placement.host_parts.is_limited and not distributed:
        keys, distributed = placement.host_parts.select(parts), True
        placement.host_parts.announce(keys)
    if copy.confiner.is_new:
        _check_all_is_confined(copy, plan, placement)
    keys = _with_replaced_parts(plan, keys, placement, distributed=distributed)
    return _completed(copy, CopyChange(Intent.UP, placement, plan, keys, distributed))


def for_restart(copy: Copy, plan: Plan, instances: Sequence[str], find_switch: FindSwitch) -> CopyChange:
    """Return the change that restarts the named parts or instances, or else the parts that were started here."""
    labels = {key: part.label for key, part in plan.parts.items()}
    named, numbers = select_instances(labels, {key: part.instances for key, part in plan.parts.items()}, instances)
    selected = plan.select(named)
    placement = CopyPlacement.acquire(copy, plan, Intent.RESTART, find_switch)
    previous = placement.previous_status()
    started = {row.key for row in previous.parts}
    if not instances:
        in_use = (not previous.ended and _running_keys(previous)) or started
        selected = [key for key in selected if key in in_use] or selected
    distributed = previous.distributed
    if placement.host_parts.is_limited:
        own = placement.host_parts.select(selected if instances else [])
        selected, distributed = [key for key in selected if key in own] or own, True
        started.update(own)
    if distributed:
        elsewhere = _on_other_hosts(plan, placement, selected, started, _running_keys(previous))
        if elsewhere and (instances or elsewhere == selected):
            raise SwitchError(
                f"{elsewhere[0]} does not run on this host: restart it where it runs, or add it here with "
                f"`appswitch app up -d --only {elsewhere[0]}`"
            )
        selected = [key for key in selected if key not in elsewhere]
    keys = plan.select(selected, with_needs=not distributed) if selected else []
    keys = _with_replaced_parts(plan, keys, placement, distributed=distributed)
    if placement.replaced:  # all instances stop, and must start again
        numbers = {}
    return _completed(copy, CopyChange(Intent.RESTART, placement, plan, keys, distributed, selected, numbers))


def for_command(copy: Copy, plan: Plan, find_switch: FindSwitch) -> CopyChange:
    """Return the change that `app run` makes if the copy is down. One that is up stays as it is."""
    placement = CopyPlacement.acquire(copy, plan, Intent.RUN, find_switch)
    keys, distributed = plan.select([]), False
    is_down = not placement.replaced_keys and not placement.state.has_runner()
    if is_down and placement.host_parts.are_all_remote:
        return CopyChange(Intent.RUN, placement, plan, [], distributed=False, runs_elsewhere=True)
    if placement.replaced_keys:
        distributed = placement.previous_status().distributed
        keys = _with_replaced_parts(plan, [], placement, distributed=distributed) or keys
    elif is_down and placement.host_parts.is_limited:
        keys, distributed = placement.host_parts.select([]), True
    return _completed(copy, CopyChange(Intent.RUN, placement, plan, keys, distributed))


def _completed(copy: Copy, change: CopyChange) -> CopyChange:
    """Add the copy's Docker and the steps that each host runs itself, unless the change would divide or lose data."""
    placement = change.placement
    if change.intent is not Intent.UP and not placement.replaced and placement.state.has_runner():
        plan = docker.of_running(copy, change.plan, placement.state, is_strict=change.intent is Intent.RUN)
    else:
        plan = docker.added(copy, change.plan, placement, distributed=change.distributed)
    plan = command_ports.added(copy, plan)
    change = change._replace(plan=plan, keys=plan.with_host_steps(change.keys))
    data_folders.check(plan, change.starting(), change.placement.data_folders, change.running())
    return change


def _running_keys(saved: RunStatus) -> set[str]:
    return {row.key for row in saved.parts if row.state != status.STOPPED}


def _on_other_hosts(
    plan: Plan, placement: CopyPlacement, keys: Sequence[str], started: set[str], running: set[str]
) -> list[str]:
    """Return those of the parts that were never started on this host, or have moved to another."""
    observed = readiness.observe(placement.state.run_dir, plan.digest, readiness.names_of(plan))
    moved = {key for key in set(keys) - running if readiness.other_hosts(plan.parts[key], observed)}
    return [key for key in keys if key not in started or key in moved]


def _with_replaced_parts(plan: Plan, keys: list[str], placement: CopyPlacement, *, distributed: bool) -> list[str]:
    """Add the parts that run in a replaced copy, because naming some parts must not stop the others."""
    wanted = [key for key in plan.parts if key in keys or key in placement.replaced_keys]
    return plan.select(wanted, with_needs=not distributed) if wanted and placement.replaced_keys else keys


def _check_all_is_confined(copy: Copy, plan: Plan, placement: CopyPlacement) -> None:
    """Raise SwitchError if a folder that is about to be confined has programs that would stay outside the sandbox."""
    folder = copy.file.parent
    for run in placement.others():
        file = copy.copies.present_file(run, folder)
        if loader.canonical(file).is_relative_to(releases.real(folder)):
            raise SwitchError(
                f"{run.name} runs from {file}, which the sandbox could rewrite: stop it first, with "
                f"`appswitch app down --file {shlex.quote(str(file))} --as {run.name}`"
            )
    for digest in {plan.digest, *(run.digest for run in placement.replaced)}:
        for program in readiness.observe(placement.state.run_dir, digest).own_programs(digest):
            if not program.managed:
                raise SwitchError(
                    f"{program.label} (pid {program.pid}) would stay outside the sandbox, because systemd, `app exec` "
                    "or `app run` has started it: stop it first"
                )
