"""`appswitch app export systemd` and `app exec`: running parts without the runner."""

from __future__ import annotations

import os
import re
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from appswitch.app import observation, systemd
from appswitch.app.command import run_command
from appswitch.app.file.document import EXTERNAL, ONCE
from appswitch.app.observation import Observation
from appswitch.app.plan import Part, Plan, identity_options
from appswitch.app.runner import rules
from appswitch.app.state import StateDir
from appswitch.cli import app_copy
from appswitch.cli.main import complain, tell
from appswitch.cli.options import UsageError, Values
from appswitch.cli.starting import own_command
from appswitch.launch import confine
from appswitch.linux import storage
from appswitch.model.number import whole
from appswitch.switch import paths
from appswitch.switch.paths import RunDir, SwitchError

_MAX_UNIT_NAME = 240


def export(values: Values, words: list[str]) -> int:
    if words[:1] != ["systemd"]:
        raise UsageError("the only format is systemd: appswitch app export systemd [--only PART...]")
    if values.flag("--only") and not words[1:]:
        raise UsageError("--only needs the parts that run on this host")
    plan, site = app_copy.load(values), _site(values)
    units = systemd.units(plan, plan.select(words[1:], with_needs=not values.flag("--only")), site)
    config = os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config")
    folder = Path(values.one("--to") or ("/etc/systemd/system" if site.is_system else f"{config}/systemd/user"))
    if long := next((name for name in units if len(name) > _MAX_UNIT_NAME), None):
        raise SwitchError(f"the unit name {long} is too long: shorten the names of the application and its parts")
    try:
        ours = {path.name for path in folder.glob(f"{plan.name}[-.]*") if _is_exported(path, plan.name)}
        if taken := next((name for name in units if name not in ours and os.path.lexists(folder / name)), None):
            raise SwitchError(f"{folder / taken} exists, and is not this application's: choose another name with --as")
        storage.write_all(
            [storage.File(str(folder / name), text.encode(), 0o644) for name, text in units.items()], 0o755
        )
        for name in ours - units.keys():
            (folder / name).unlink()
    except OSError as error:
        raise SwitchError(f"cannot write to {folder} ({error.strerror}): choose another folder with --to") from None
    for name in units:
        tell(str(folder / name))
    for name in sorted(ours - units.keys()):
        complain(f"removed {folder / name}: stop it if it still runs", 0)
    systemctl = "systemctl" if site.is_system else "systemctl --user"
    return complain(f"start it with `{systemctl} daemon-reload && {systemctl} enable --now {plan.name}.target`", 0)


def _site(values: Values) -> systemd.Site:
    user, uid = values.one("--user"), os.geteuid()
    if user is not None and not re.fullmatch(r"\w[\w.-]{0,254}", user, re.ASCII):
        raise UsageError(f"--user takes a user's name or number, not {user[:80]!r}")
    is_system, run_dir = uid == 0 or user is not None, app_copy.run_dirs(values)[0]
    is_named = paths.named(values.one("--run-dir"), os.environ) is not None
    if run_dir.path == paths.ROOTS or (is_system and not is_named):
        switch, has_unit = ["--switch", "system"], is_system
    elif run_dir == paths.own(os.environ, uid):
        switch, has_unit = ["--switch", "own"], not is_system
    else:
        switch, has_unit = ["--run-dir", run_dir.path], False
    python, flag, *rest = own_command()
    command = [os.path.abspath(rest[0])] if len(rest) == 1 and os.access(rest[0], os.X_OK) else [python, flag, *rest]
    return systemd.Site(command, switch, os.environ.get("PATH", os.defpath), is_system, has_unit, user)


def _is_exported(path: Path, name: str) -> bool:
    with suppress(OSError), open(path, errors="replace") as file:
        return file.readline(1000) == systemd.header(name)
    return False


def become_part(values: Values, words: list[str]) -> int:
    """Wait for what a part needs, and become it."""
    if not words:
        raise UsageError("missing part: appswitch app exec PART [-- CMD [ARG]...]")
    plan = app_copy.load_running(values)
    keys = plan.select(words[:1])
    if len(keys) != 1:
        raise UsageError(f"{words[0]} is not a single program: name one of {', '.join(plan.select([]))}")
    part, number = plan.parts[keys[0]], whole(values.one("--instance") or "1", 1, 10**6)
    if number is None:
        raise UsageError("--instance takes a number from 1")
    run_dir, env = app_copy.ensure_switch(values, plan), part.environment(app_copy.environment(), number)
    if values.flag("--marker"):
        if part.marker is None:
            raise SwitchError(f"{part.key} no longer needs a marker: export the units again")
        if part.kind != ONCE:
            _wait(run_dir, plan, lambda seen: [] if observation.is_ready_here(part, seen) else [part])
        argv = run_command(run_dir, identity_options(part.marker, plan.digest), ["sleep", "2147483647"])
    else:
        _wait(run_dir, plan, lambda seen: _unmet(run_dir, plan, part, seen))
        opened = [f"--open={part.env['PORT']}"] if part.opens_any else []
        argv = run_command(run_dir, [*part.arguments(), *opened], words[1:] or part.command)
    os.chdir(part.folder)
    confine.become(argv[0], argv, {os.fsencode(name): os.fsencode(value) for name, value in env.items()})


def _unmet(run_dir: RunDir, plan: Plan, part: Part, seen: Observation) -> list[Part]:
    copy = StateDir(run_dir, plan.name, os.environ)
    record = copy.read()
    rows = record.parts if record and record.digest == plan.digest and copy.has_runner() else ()
    return [
        need
        for need in (plan.parts[key] for key in part.needs)
        if not observation.is_ready_anywhere(need, seen)
        and not rules.is_satisfied(need, [row for row in rows if row.key == need.key])
    ]


def _wait(run_dir: RunDir, plan: Plan, unmet: Callable[[Observation], list[Part]]) -> None:
    began, reported = time.monotonic(), ""
    while True:
        seen = observation.observe(run_dir, plan.digest, observation.names_of(plan))
        if problem := observation.conflict(plan, seen, distributed=True):
            raise SwitchError(problem)
        if not (parts := unmet(seen)):
            return
        text = ", ".join(f"{one.host if one.kind == EXTERNAL else one.key} {observation.goal(one)}" for one in parts)
        if text != reported:
            reported = text
            complain(f"waiting for {text}", 0)
        time.sleep(rules.poll_interval(time.monotonic() - began))
