"""Finds the application file, the copy and the switch that an `appswitch app` command refers to.

A copy is one named, running instance of an application file. Its `StateDir` holds a record of its last known state. Its
runner is the background process that supervises its parts, the file's entries.
"""

from __future__ import annotations

import os
from pathlib import Path

from appswitch.app import session, state
from appswitch.app.file import loader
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
    """Return the environment that this command inherited, as strings."""
    return {os.fsdecode(name): os.fsdecode(value) for name, value in confine.inherited_environment().items()}


def load(values: Values) -> Plan:
    """Load the plan of the copy that --as names, or else of this folder's default copy. Raises SwitchError."""
    if (file := _find_file(values)) is not None:
        return loader.load(file, _chosen_name(values), environment())
    if os.path.isdir(start := _search_start(values)):
        raise SwitchError(
            f"{start} has no app.toml or Procfile: write one (see `appswitch app --help`), or give --file"
        )
    raise SwitchError(f"{start} does not exist: give --file an app.toml, a Procfile or their folder")


def load_running(values: Values) -> Plan:
    """Like `load`, but without --as prefer a running copy of this file, even if it has another name."""
    plan = load(values)
    live = [record.name for copy, record in known_copies(values) if record.file == plan.file and is_live(copy, record)]
    if values.flag("--as") or not live or plan.name in live:
        return plan
    return loader.load(Path(plan.file), _single_name(live), environment())


def find(values: Values) -> tuple[StateDir, CopyRecord]:
    """Find the selected copy for a command that starts nothing. This works even if the file is invalid or deleted."""
    file, name, known = _find_file(values), _chosen_name(values), known_copies(values)
    if name is not None:
        matches = [(copy, record) for copy, record in known if record.name == name]
        for copy, record in matches:
            if file is not None and record.file != str(file) and os.path.lexists(record.file):
                raise SwitchError(f"{copy.name} is a copy of {record.file}: run this command there, or give --file")
    else:
        location = file or _search_start(values)
        matches = [(copy, each) for copy, each in known if location in (Path(each.file), Path(each.file).parent)]
    live = [(copy, record) for copy, record in matches if is_live(copy, record)]
    candidates = live or matches
    if len(candidates) == 1:
        return candidates[0]
    if name is not None and file is None:
        raise SwitchError(f"no application is called {name}: `appswitch app ps --all` lists those that run")
    plan = load(values)
    for copy, record in candidates:
        if record.name == plan.name:
            return copy, record
    if live:
        _single_name([record.name for _, record in live])  # raises, because several are running
    return StateDir(run_dirs(values)[0], plan.name, os.environ), CopyRecord(plan.name, plan.file, ended=True)


def current_record(copy: StateDir, saved: CopyRecord) -> CopyRecord:
    """Return the up-to-date record of a copy, from its runner if it has one, and print any warning."""
    record, warning = session.current_status(copy, saved)
    if warning:
        warn(warning)
    return record


def not_running_message(values: Values, record: CopyRecord) -> str:
    """Return the "not running" message. It lists other copies, because this folder may have been moved or renamed."""
    others = [other.name for copy, other in known_copies(values) if other.name != record.name and is_live(copy, other)]
    hint = f"; `appswitch app ps --all` lists {', '.join(others[:5])}" if others else ""
    return f"{record.name} is not running{hint}"


def is_live(copy: StateDir, record: CopyRecord) -> bool:
    """Return whether the copy is running, or its runner was killed and may have left parts behind."""
    return copy.has_runner() or (not record.ended and record.is_of_this_boot)


def known_copies(values: Values) -> list[tuple[StateDir, CopyRecord]]:
    return [copy for run_dir in run_dirs(values) for copy in state.copies(run_dir, os.environ)]


def run_dirs(values: Values) -> list[RunDir]:
    """Return the run directories of all switches that may hold copies, starting with the one in use now."""
    option, uid = values.one("--run-dir"), os.geteuid()
    if named := paths.explicit_run_dir(option, os.environ):
        return [named]
    own, system_dir = paths.user_run_dir(os.environ, uid), RunDir(paths.SYSTEM_RUN_DIR)
    if (connection := client.find(None, os.environ, uid)) is None:
        return list(dict.fromkeys([own, system_dir]))
    with connection:
        return list(dict.fromkeys([connection.run_dir, own, system_dir]))


def ensure_switch(values: Values, plan: Plan) -> RunDir:
    """Return the run directory for a copy, and start a switch if needed. A running copy keeps its switch."""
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


def _single_name(names: list[str]) -> str:
    """Return the only name in the list. Raises SwitchError if there are several."""
    if len(names) > 1:
        raise SwitchError(f"several copies of this folder are running ({', '.join(names)}): choose one with --as NAME")
    return names[0]


def _chosen_name(values: Values) -> str | None:
    try:
        return None if (name := values.one("--as")) is None else check_name(name.strip())
    except Refusal as refusal:
        raise UsageError(f"--as: {refusal}") from None


def _search_start(values: Values) -> Path:
    """Return the real path where the search for the application file starts."""
    try:
        return Path(os.path.realpath(values.one("--file") or "."))
    except OSError:
        raise SwitchError("the current folder was removed: change to another") from None


def _find_file(values: Values) -> Path | None:
    given, start = values.one("--file"), _search_start(values)
    path = loader.find_file(start) if given is None else loader.locate(Path(os.path.abspath(given)))
    return None if path is None else loader.canonical(path)
