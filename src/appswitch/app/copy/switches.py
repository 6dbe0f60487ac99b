"""Chooses the switch of a copy, and tells it the copy's names and checkouts."""

from collections.abc import Callable, Sequence
from contextlib import suppress

from appswitch.app import checkout_reports
from appswitch.app.copy.discovery import Run, UserCopies
from appswitch.app.options import PartOptions
from appswitch.app.plan import Plan
from appswitch.app.sandbox.settings import SandboxSettings
from appswitch.control import client, paths
from appswitch.control.client import ControlConnection
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.control.requests import ReserveNames
from appswitch.launch import confine
from appswitch.model.apps.focus import MAX_REMEMBERED

#: Connects to the switch with a run directory, or to the default one, and starts that if it is not up.
type FindSwitch = Callable[[str | None], ControlConnection]


def check_not_nested() -> None:
    if confine.is_nested():
        raise SwitchError(
            "this command runs under AppSwitch already, so it cannot start or replace a copy: run it outside"
        )


def ensure(
    copies: UserCopies, plan: Plan, find_switch: FindSwitch, own: Sequence[Run], others: Sequence[Run] = ()
) -> RunDir:
    """Return the run directory for a copy, and start a switch if needed.

    The copy gets the switch of the first of its `own` earlier runs that still has one. Otherwise it joins the
    `others` under any switch of the user's, because only one switch can have the port of their URLs.
    """
    current = copies.run_dirs[0]
    neighbors = [run for run in others if run.run_dir == current]
    neighbors += [run for run in others if run.run_dir.path not in (current.path, paths.SYSTEM_RUN_DIR)]
    running = [run for run in own if run.state.has_runner()]
    usable = (run.run_dir.path for run in (*running, *neighbors) if not run.is_cut_off())
    with find_switch(next(usable, copies.run_dir_option)) as switch:
        _report_names(copies, switch.run_dir, plan)
        checkout_reports.report(switch.run_dir, plan)
        for run in (run for run in others if run.record is None and run.run_dir == switch.run_dir):
            checkout_reports.report(switch.run_dir, _outline(run))
        return switch.run_dir


def _outline(run: Run) -> Plan:
    """Return where a run of the previous release is. Its runner reports no folder, which would then seem unused."""
    sandbox = SandboxSettings(str(run.file.parent)) if run.origin.is_sandboxed else None
    return Plan(run.name, run.status.file, {}, {}, PartOptions(), sandbox, run.origin.application)


def _report_names(copies: UserCopies, run_dir: RunDir, plan: Plan) -> None:
    """Send the switch the names of this copy and of earlier ones, each with its application.

    A new switch would otherwise treat `fix.shop` as a subdomain of `shop`, and send its pages' requests to `shop`.
    """
    earlier: dict[str, str] = {}
    in_use: dict[str, str] = {}  # by another file, so that the plan is about to be refused
    for run in copies.runs_under([run_dir]):
        names = [run.name, *(row.label.partition("/")[0] for row in run.status.parts)]  # "shop" of "shop/api"
        applications = dict.fromkeys(names, run.origin.application)
        earlier |= applications
        if run.status.file != plan.file and not applications.keys().isdisjoint(plan.hosts) and run.state.has_runner():
            in_use |= applications
    subdomains = sorted(name for name in earlier if "." in name)
    reported = list((earlier | dict.fromkeys(plan.hosts, plan.application) | in_use).items())
    request = ReserveNames(names=subdomains[:MAX_REMEMBERED], applications=dict(reported[-MAX_REMEMBERED:]))
    with suppress(client.Refused):
        client.request(run_dir, request)
