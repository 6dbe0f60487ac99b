"""Finds the application file, the copy and the switch that an `appswitch app` command refers to.

A copy is one named, running instance of an application file. Its `StateDir` holds a record of its last known state. Its
runner is the background process that supervises its parts, the file's entries.
"""

from __future__ import annotations

import os
import re
import shlex
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from appswitch.cli.app.sandbox import Confiner, opener_for
from appswitch.cli.main import print_stderr, warn
from appswitch.cli.options import UsageError, Values
from appswitch.cli.run import find_or_start_switch
from appswitch.control import client, paths
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.control.requests import ReserveNames
from appswitch.features.apps import session, state
from appswitch.features.apps.file import document, env_files, loader
from appswitch.features.apps.host_ports import in_use
from appswitch.features.apps.plan import Plan
from appswitch.features.apps.state import CopyRecord, StateDir
from appswitch.launch import confine
from appswitch.model.apps.focus import MAX_REMEMBERED
from appswitch.model.capabilities import EXCLUSIVE_PORTS, HOST_PORTS, SANDBOX
from appswitch.model.identity import Refusal, check_name

#: Matches the paths that mean something only to one command, such as those of a shell's `<(…)`.
_INHERITED_FILE = re.compile(r"/dev/stdin$|/dev/fd/|/proc/")


def environment() -> dict[str, str]:
    """Return the environment that this command inherited, as strings."""
    return {os.fsdecode(name): os.fsdecode(value) for name, value in confine.inherited_environment().items()}


def load(values: Values) -> Plan:
    """Load the plan of the copy that --as names, or else of this folder's default copy. Raises SwitchError."""
    return load_with_confiner(values, is_up=False)[0]


def load_with_confiner(values: Values, *, is_up: bool) -> tuple[Plan, Confiner]:
    """Like `load`, but also return what has applied the folder's sandbox. With `is_up`, the options change that."""
    file = _require_file(values)
    confiner = Confiner(values, file, _search_start(values), is_up=is_up)
    return _load(values, file, _chosen_name(values) or confiner.default_name(), confiner), confiner


def load_running(values: Values) -> Plan:
    """Like `load`, but without --as prefer a running copy of this file, even if it has another name."""
    file = _require_file(values)
    confiner = Confiner(values, file, _search_start(values))
    name = _chosen_name(values) or confiner.default_name()
    live = [record.name for copy, record in known_copies(values) if record.file == str(file) and is_live(copy, record)]
    if live and name not in live and not values.flag("--as"):
        name = _single_name(live)
    return _load(values, file, name, confiner)


def _load(values: Values, file: Path, name: str, confiner: Confiner) -> Plan:
    """Load a plan and print its warnings. Without --env-file, a running copy keeps the files that it was given."""
    known = ((copy, record) for copy, record in known_copies(values) if (record.file, record.name) == (str(file), name))
    running = next((copy for copy, _ in known if copy.has_runner()), None)
    notice = None if running or values.flag("--file") else loader.unused_file_message(file, _search_start(values))
    if notice:
        print_stderr(notice)
    files = chosen_env_files(values)
    if files is None and running and (files := running.read_env_files()) is not None:
        for path in files:
            if _INHERITED_FILE.match(str(path)) or not (os.path.exists(path) or env_files.is_optional(path)):
                raise SwitchError(f"{name} was started with --env-file {path}, which is gone: give --env-file again")
    return confiner.load(name, environment(), loader.LoadOptions(files, warn, print_stderr))


def chosen_env_files(values: Values) -> list[Path] | None:
    """Return the files of --env-file, or None without that option. As with foreman, commas may separate them."""
    if not (given := values.all("--env-file")):
        return None
    try:
        names = document.env_file_names(
            [name for text in given for name in ([text] if os.path.lexists(text) else text.split(","))]
        )
    except ValueError as error:
        raise UsageError(f"--env-file {error}") from None
    files = [Path(os.path.abspath(os.path.expanduser(name))) for name in names]
    for path in files:
        if not os.path.lexists(path) and not env_files.is_optional(path):
            raise SwitchError(f"--env-file: {path} does not exist: give an existing file, or none")
    return files


def create_folders(plan: Plan, keys: Iterable[str]) -> None:
    """Create the parts' missing folders, which are those that are named after the copy. Raises SwitchError."""
    if plan.sandbox:  # `run` creates them inside, where a link leads nowhere else
        return
    for part in (plan.parts[key] for key in keys):
        try:
            os.makedirs(part.folder, exist_ok=True)
        except OSError as error:
            raise SwitchError(f"cannot create {part.folder} ({error.strerror}): change the dir of {part.key}") from None


def find(values: Values) -> tuple[StateDir, CopyRecord]:
    """Find the selected copy for a command that starts nothing. This works even if the file is invalid or deleted."""
    file, name, known = _find_file(values, or_ended=True), _chosen_name(values), known_copies(values)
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
    file = _require_file(values)
    name = name or loader.default_name(file, opener_for(values, file))
    for copy, record in candidates:
        if record.name == name:
            return copy, record
    if live:
        _single_name([record.name for _, record in live])  # raises, because several are running
    return StateDir(run_dirs(values)[0], name, os.environ), CopyRecord(name, str(file), ended=True)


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
        needed = {"`appswitch app`": "apps"} | ({"host ports": HOST_PORTS} if in_use(plan) else {})
        needed |= {"--sandbox": SANDBOX} if plan.sandbox else {}
        client.require(switch.run_dir, needed)
        if any(part.has_exclusive_ports for part in plan.parts.values()):
            try:
                client.require(switch.run_dir, {"exclusive ports": EXCLUSIVE_PORTS})
            except client.Unsupported:
                warn(
                    "the running switch is too old for exclusive ports, so parts that take the same port share it: run "
                    "`appswitch up --upgrade`, then restart the application"
                )
        _reserve_names(switch.run_dir)
        return switch.run_dir


def check_other_copies(values: Values, plan: Plan) -> None:
    """Before a folder is confined, raise SwitchError if another copy runs in it."""
    folder = Path(plan.file).parent
    for copy, record in known_copies(values):
        if Path(record.file).is_relative_to(folder) and record.digest != plan.digest and is_live(copy, record):
            raise SwitchError(
                f"{record.name} runs from {record.file}, which the sandbox could rewrite: stop it first, with "
                f"`appswitch app down --file {shlex.quote(record.file)} --as {record.name}`"
            )


def _reserve_names(run_dir: RunDir) -> None:
    """Send the names of earlier copies to the switch, or a new one would treat `fix.shop` as a subdomain of `shop`."""
    records = [record for _, record in state.copies(run_dir, os.environ)]
    labels = [*(record.name for record in records), *(row.label for record in records for row in record.parts)]
    names = {label.partition("/")[0] for label in labels}  # "shop" of "shop/api"
    if subdomains := sorted(name for name in names if "." in name):
        with suppress(client.Unsupported, client.Refused):  # a switch up to 0.3.0 has no subdomains
            client.request(run_dir, ReserveNames(names=subdomains[:MAX_REMEMBERED]))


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


def _require_file(values: Values) -> Path:
    if (file := _find_file(values)) is not None:
        return file
    if os.path.isdir(start := _search_start(values)):
        raise SwitchError(loader.missing_file_message(start))
    raise SwitchError(f"{start} does not exist: give --file an app.toml, a Procfile or their folder")


def _find_file(values: Values, *, or_ended: bool = False) -> Path | None:
    """Return the application file. Another Procfile needs no --file while it runs, nor with `or_ended` after."""
    given, start = values.one("--file"), _search_start(values)
    path = loader.find_file(start) if given is None else loader.locate(Path(os.path.abspath(given)))
    if path is None:
        return None
    path = loader.canonical(path)
    if given is not None:
        return path
    name = _chosen_name(values)
    known = [
        (copy, record)
        for copy, record in known_copies(values)
        if name in (None, record.name) and (record.file == str(path) or _stands_in_for(path, record, name))
    ]
    records = [record for copy, record in known if is_live(copy, record)]
    files = {record.file for record in records or [record for _, record in known if or_ended]}
    return Path(files.pop()) if len(files) == 1 else path


def _stands_in_for(path: Path, record: CopyRecord, name: str | None) -> bool:
    """Return whether a copy was started from another Procfile beside `path`, under `name` or the folder's own."""
    other = Path(record.file)
    if other.parent != path.parent or not loader.is_procfile(other) or not os.path.lexists(other):
        return False
    is_variant = loader.is_procfile(path) or other == loader.development_file(path.parent)
    return is_variant and record.name == (name or loader.default_name(other))
