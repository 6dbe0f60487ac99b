"""Chooses the switches on which an `appswitch app` command acts, and starts one for a copy if needed."""

import os
from collections.abc import Sequence
from contextlib import suppress

from appswitch.app import checkout_reports
from appswitch.app.copy import discovery
from appswitch.app.copy.discovery import Copy
from appswitch.app.parts import readiness
from appswitch.app.plan import Plan
from appswitch.app.store import state
from appswitch.cli import which_switch
from appswitch.cli.commands.run import find_or_start_switch
from appswitch.cli.main import warn
from appswitch.cli.parsing.options import Values
from appswitch.control import client, paths
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.control.requests import ReserveNames
from appswitch.launch import confine
from appswitch.model.apps.focus import MAX_REMEMBERED


def is_named(values: Values) -> bool:
    """Return whether the user has named a switch. The command then sees no copy of any other."""
    return paths.explicit_run_dir(values.one("--run-dir"), os.environ) is not None


def run_dirs(values: Values) -> list[RunDir]:
    """Return the run directories of all switches that may hold copies, starting with the one in use now."""
    option, uid = values.one("--run-dir"), os.geteuid()
    if named := paths.explicit_run_dir(option, os.environ):
        return [named]
    candidates = [paths.user_run_dir(os.environ, uid), *paths.default_run_dirs(uid)]
    if (connection := client.find(None, os.environ, uid)) is not None:
        with connection:
            candidates.insert(0, connection.run_dir)
    return list(dict.fromkeys(candidates))


def state_homes(values: Values) -> list[str]:
    """Return the directories in which any shell of the user has stored its applications' state."""
    return discovery.homes(os.environ, run_dirs(values))


def check_not_nested() -> None:
    if confine.is_nested():
        raise SwitchError(
            "this command runs under AppSwitch already, so it cannot start or replace a copy: run it outside"
        )


def ensure(values: Values, plan: Plan, own: Sequence[Copy], others: Sequence[Copy] = ()) -> RunDir:
    """Return the run directory for a copy, and start a switch if needed.

    The copy gets the switch of the first of its `own` earlier copies that still has one. Otherwise it joins the
    `others` under any switch of the user's, because only one switch can have the port of their URLs.
    """
    current = run_dirs(values)[0]
    neighbors = [each for each in others if each[0].run_dir == current]
    neighbors += [each for each in others if each[0].run_dir.path not in (current.path, paths.SYSTEM_RUN_DIR)]
    running = [each for each in own if each[0].has_runner()]
    usable = (copy.run_dir.path for copy, record in (*running, *neighbors) if not discovery.is_cut_off(copy, record))
    with find_or_start_switch(next(usable, values.one("--run-dir"))) as switch:
        _report_names(switch.run_dir, plan)
        checkout_reports.report(switch.run_dir, plan)
        return switch.run_dir


def warn_if_unchosen(values: Values, plan: Plan, run_dir: RunDir) -> None:
    """Warn if a copy starts under the user's own switch, although root's is up and the user has chosen neither."""
    uid = os.geteuid()
    if not which_switch.is_unchosen_own(values, run_dir, uid):
        return
    problem = f"{plan.name} runs under your own switch in {run_dir}, and not under root's"
    if values.flag("--only") and not readiness.observe(run_dir, plan.digest).cluster:
        problem += ", so its parts stay outside the cluster, and other hosts cannot reach them"
    warn(
        f"{problem}. To use root's, run `appswitch app down`, {which_switch.steps_to_system(uid)}, and repeat this "
        "command. To keep your own without this warning, give --switch own"
    )


def _report_names(run_dir: RunDir, plan: Plan) -> None:
    """Send the switch the names of this copy and of earlier ones, each with its application.

    A new switch would otherwise treat `fix.shop` as a subdomain of `shop`, and send its pages' requests to `shop`.
    """
    earlier: dict[str, str] = {}
    in_use: dict[str, str] = {}  # by another file, so that the plan is about to be refused
    for copy, record in discovery.copies(os.environ, [run_dir], other_defaults=False):
        origin = state.read_origin(copy.path)
        names = [record.name, *(row.label.partition("/")[0] for row in record.parts)]  # "shop" of "shop/api"
        applications = dict.fromkeys(names, origin.application if origin else "")
        earlier |= applications
        if record.file != plan.file and not applications.keys().isdisjoint(plan.hosts) and copy.has_runner():
            in_use |= applications
    subdomains = sorted(name for name in earlier if "." in name)
    reported = list((earlier | dict.fromkeys(plan.hosts, plan.application) | in_use).items())
    request = ReserveNames(names=subdomains[:MAX_REMEMBERED], applications=dict(reported[-MAX_REMEMBERED:]))
    with suppress(client.Refused):
        client.request(run_dir, request)
