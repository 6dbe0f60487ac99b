"""Which application file, which copy of it and which switch an `appswitch app` command means."""

from __future__ import annotations

import os
from pathlib import Path

from appswitch.app import session, state
from appswitch.app.file import loader, naming
from appswitch.app.plan import Plan
from appswitch.app.state import CopyRecord, StateDir
from appswitch.cli.main import warn
from appswitch.cli.options import UsageError, Values
from appswitch.cli.run import find_or_start_switch
from appswitch.control import client, paths
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.launch import confine
from appswitch.model.identity import Refusal, check_name


def environment() -> dict[str, str]:
    return {os.fsdecode(name): os.fsdecode(value) for name, value in confine.inherited_environment().items()}


def load(values: Values) -> Plan:
    """The copy that --as names, or the folder's own. Raises SwitchError."""
    return loader.load(_required_file(values), _chosen_name(values), environment())


def load_running(values: Values) -> Plan:
    """Like `load`, but a copy of this file that runs under another name counts as the folder's own."""
    plan = load(values)
    live = [record.name for copy, record in known_copies(values) if record.file == plan.file and is_live(copy, record)]
    if values.flag("--as") or not live or plan.name in live:
        return plan
    return loader.load(Path(plan.file), _only(live), environment())


def find(values: Values) -> tuple[StateDir, CopyRecord]:
    """For commands that start nothing. They work even if the file is broken or gone."""
    file, name, known = _file(values), _chosen_name(values), known_copies(values)
    if name is not None:
        found = [(copy, record) for copy, record in known if record.name == name]
        for copy, record in found:
            if file is not None and record.file != str(file) and os.path.lexists(record.file):
                raise SwitchError(f"{copy.name} is a copy of {record.file}: run this command there, or give --file")
    else:
        place = file or _start(values)
        found = [(copy, record) for copy, record in known if place in (Path(record.file), Path(record.file).parent)]
    live = [(copy, record) for copy, record in found if is_live(copy, record)]
    if len(live or found) == 1:
        return (live or found)[0]
    if name is not None and file is None:
        raise SwitchError(f"no application is called {name}: `appswitch app ps --all` lists those that run")
    plan = load(values)
    for copy, record in live or found:
        if record.name == plan.name:
            return copy, record
    if live:
        _only([record.name for _, record in live])
    return StateDir(run_dirs(values)[0], plan.name, os.environ), CopyRecord(plan.name, plan.file, ended=True)


def current(copy: StateDir, saved: CopyRecord) -> CopyRecord:
    record, warning = session.current_status(copy, saved)
    if warning:
        warn(warning)
    return record


def not_running(values: Values, record: CopyRecord) -> str:
    """Others are named, because this folder may have been moved or renamed while its copy ran."""
    others = [other.name for copy, other in known_copies(values) if other.name != record.name and is_live(copy, other)]
    return f"{record.name} is not running" + (
        f"; `appswitch app ps --all` lists {', '.join(others[:5])}" if others else ""
    )


def is_live(copy: StateDir, record: CopyRecord) -> bool:
    """Whether it runs, or its runner was killed and may have left parts."""
    return copy.has_runner() or (not record.ended and record.is_of_this_boot)


def known_copies(values: Values) -> list[tuple[StateDir, CopyRecord]]:
    return [copy for run_dir in run_dirs(values) for copy in state.copies(run_dir, os.environ)]


def run_dirs(values: Values) -> list[RunDir]:
    """Of the switches that a copy may run under, or have run under; first the one that is used now."""
    option, uid = values.one("--run-dir"), os.geteuid()
    if named := paths.named(option, os.environ):
        return [named]
    own, roots = paths.own(os.environ, uid), RunDir(paths.ROOTS)
    if (found := client.find(None, os.environ, uid)) is None:
        return list(dict.fromkeys([own, roots]))
    with found:
        return list(dict.fromkeys([found.run_dir, own, roots]))


def ensure_switch(values: Values, plan: Plan) -> RunDir:
    """The switch for a copy that is to start: the one that it runs under already, if any. Raises SwitchError."""
    try:
        confine.check_nested()
    except confine.LaunchError:
        raise SwitchError(
            "this command runs under AppSwitch already, so it cannot start parts: run it outside"
        ) from None
    running = (copy for copy, record in known_copies(values) if record.digest == plan.digest and copy.has_runner())
    option = next((copy.run_dir.path for copy in running), values.one("--run-dir"))
    with find_or_start_switch(option) as switch:
        client.require(switch.run_dir, {"`appswitch app`": "apps"})
        return switch.run_dir


def _only(names: list[str]) -> str:
    if len(names) > 1:
        raise SwitchError(f"several copies of this folder are running ({', '.join(names)}): choose one with --as NAME")
    return names[0]


def _chosen_name(values: Values) -> str | None:
    try:
        return None if (name := values.one("--as")) is None else check_name(name.strip())
    except Refusal as refusal:
        raise UsageError(f"--as: {refusal}") from None


def _start(values: Values) -> Path:
    try:
        return Path(os.path.realpath(values.one("--file") or "."))
    except OSError:
        raise SwitchError("the current folder was removed: change to another") from None


def _file(values: Values) -> Path | None:
    given, start = values.one("--file"), _start(values)
    found = naming.find_file(start) if given is None else loader.locate(Path(os.path.abspath(given)))
    return None if found is None else loader.canonical(found)


def _required_file(values: Values) -> Path:
    if (found := _file(values)) is not None:
        return found
    if os.path.isdir(start := _start(values)):
        raise SwitchError(
            f"{start} has no app.toml or Procfile: write one (see `appswitch app --help`), or give --file"
        )
    raise SwitchError(f"{start} does not exist: give --file an app.toml, a Procfile or their folder")
