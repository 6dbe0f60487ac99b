"""Finds the application file and the copy that an `appswitch app` command refers to.

A copy is one named, running instance of an application file. Its `StateDir` holds a record of its last known state. Its
runner is the background process that supervises its parts, the file's entries.
"""

import os
import re
import shlex
from collections.abc import Collection, Iterable, Sequence
from contextlib import suppress
from pathlib import Path

from appswitch.app import session
from appswitch.app.copy import discovery, reconcile
from appswitch.app.copy.discovery import Copy
from appswitch.app.file import document, env_files, loader, releases, start_command
from appswitch.app.parts import readiness
from appswitch.app.plan import APP_VARIABLE, OPTIONAL_PORTS_VARIABLE, Plan
from appswitch.app.store import temporary_folder
from appswitch.app.store.state import CopyRecord, StateDir
from appswitch.cli.commands.app import remembered_commands, switches
from appswitch.cli.commands.app.remembered_commands import RememberedCommands
from appswitch.cli.commands.app.sandbox import Confiner, opener_for
from appswitch.cli.main import print_stderr, warn
from appswitch.cli.parsing.options import UsageError, Values
from appswitch.control import paths
from appswitch.control.errors import SwitchError
from appswitch.launch import confine
from appswitch.linux.isolation import program_cgroup
from appswitch.linux.process import procfs
from appswitch.model.identity import Refusal, check_name

#: Matches the paths that mean something only to one command, such as those of a shell's `<(…)`.
_INHERITED_FILE = re.compile(r"/dev/stdin$|/dev/fd/|/proc/")


def environment() -> dict[str, str]:
    """Return the environment that this command inherited, as strings."""
    return {os.fsdecode(name): os.fsdecode(value) for name, value in confine.inherited_environment().items()}


def environment_in(plan: Plan, copy: StateDir) -> dict[str, str]:
    """Return `environment` for the programs of a copy, which may have its own TMPDIR. Raises SwitchError."""
    return temporary_folder.environment(plan, copy.path, environment())


def load(values: Values) -> Plan:
    """Load the plan of the copy that --as names, or else of this folder's default copy. Raises SwitchError."""
    return load_with_confiner(values, is_up=False)[0]


def load_for_units(values: Values) -> Plan:
    """Like `load`, but keep a `current` link in the path even while the application runs under its real path."""
    file = _require_file(values, is_up=True)
    if start_command.is_command(file):
        raise SwitchError(
            f"{file.parent} has only a remembered command, which units could lose: write it into an app.toml, or give "
            "--file a Procfile"
        )
    file = (releases.through_link(file.parent, _typed_path(values)) or file.parent) / file.name
    confiner = Confiner(values, file, _typed_path(values))
    return _load(values, file, chosen_name(values) or confiner.default_name(), confiner)


def load_with_confiner(
    values: Values, *, is_up: bool, file: Path | None = None, command: Sequence[str] = ()
) -> tuple[Plan, Confiner]:
    """Like `load`, but also return what has applied the folder's sandbox. With `is_up`, the options change that.

    `file` and `command` replace those that the folder has.
    """
    file = _identifying_path(values, file) if file else _require_file(values, is_up=True)
    confiner = Confiner(values, file, _typed_path(values), is_up=is_up)
    name = chosen_name(values) or confiner.default_name()
    remembered = () if command else _command_for_up(values, file, name)
    confiner.inherit_command(remembered)
    return _load(values, file, name, confiner, command or remembered), confiner


def load_running(values: Values) -> Plan:
    """Like `load`, but without --as prefer a running copy of this file, even if it has another name."""
    file = _require_file(values)
    confiner = Confiner(values, file, _typed_path(values))
    name = chosen_name(values) or confiner.default_name()
    live = discovery.of_file(live_copies(values), file, name)
    if live and not values.flag("--as"):
        copy, record = _preferred(live, name)[0]
        existing = discovery.describe(copy, record, file, name)
        has_left_folder = existing.is_folder_gone or existing.is_pinned_release
        if not (existing.origin.has_default_name and has_left_folder):  # else it is named anew
            name = record.name
    return _load(values, file, name, confiner, _command_in_use(values, file, name))


def load_outline(values: Values, copy: StateDir) -> Plan:
    """Load a copy's plan only to learn its parts: without env files, and without warnings. Raises SwitchError."""
    record = copy.read()
    file = Path(record.file) if record and is_live(copy, record) else _require_file(values)
    options = loader.LoadOptions(env_files=[], command=_command_in_use(values, file, copy.name))
    return Confiner(values, file, file).load(copy.name, environment(), options)


def _command_for_up(values: Values, file: Path, name: str) -> Sequence[str]:
    """Return the start command that a path stands for, if any: the remembered one, or else that of the running copy."""
    if not start_command.is_command(file):
        return ()
    words = RememberedCommands(values).read(file.parent) or _running_command(values, file, name)
    if not words:
        raise SwitchError(loader.missing_file_message(file.parent))
    return words


def _command_in_use(values: Values, file: Path, name: str) -> Sequence[str]:
    """Like `_command_for_up`, but prefer that of the running copy, which another worktree may have replaced."""
    if not start_command.is_command(file):
        return ()
    return _running_command(values, file, name) or _command_for_up(values, file, name)


def _running_command(values: Values, file: Path, name: str) -> Sequence[str]:
    running = _running_copy(values, file, name)
    return running[0].read_command() if running and start_command.is_command(running[1].file) else ()


def _load(values: Values, file: Path, name: str, confiner: Confiner, command: Sequence[str] = ()) -> Plan:
    """Load a plan and print its warnings. Without --env-file, a running copy keeps the files that it was given."""
    running = _running_copy(values, file, name)
    is_chosen = running or values.flag("--file")
    if not is_chosen and (notice := loader.unused_file_message(loader.canonical(file), _search_start(values))):
        print_stderr(notice)
    files = chosen_env_files(values)
    if files is None and (files := _env_files_of(running, file)) is not None:
        for path in files:
            if _INHERITED_FILE.match(str(path)) or not (os.path.exists(path) or env_files.is_optional(path)):
                raise SwitchError(f"{name} was started with --env-file {path}, which is gone: give --env-file again")
    plan = confiner.load(name, environment(), loader.LoadOptions(files, warn, print_stderr, command=command))
    return plan.with_optional_ports() if OPTIONAL_PORTS_VARIABLE in os.environ else plan


def kept_env_files(values: Values, plan: Plan) -> list[Path] | None:
    """Return the files of --env-file that the plan has taken from a running copy, or None if it has taken none."""
    return _env_files_of(_running_copy(values, Path(plan.file), plan.name), Path(plan.file))


def _running_copy(values: Values, file: Path, name: str) -> Copy | None:
    """Return the copy with a runner that `name` continues, which may have been renamed or moved."""
    running = discovery.of_file([each for each in known_copies(values) if each[0].has_runner()], file, name)
    renamed = [] if values.flag("--as") else [each for each in running if discovery.origin_of(*each).has_default_name]
    return next((each for each in running if each[1].name == name), renamed[0] if renamed else None)


def _env_files_of(running: Copy | None, file: Path) -> list[Path] | None:
    """Return a copy's files of --env-file. Those in its folder have moved with that, to the folder of `file`."""
    if running is None or (files := running[0].read_env_files()) is None:
        return None
    old = Path(running[1].file).parent
    return [file.parent / path.relative_to(old) if path.is_relative_to(old) else path for path in files]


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
    files = [_env_file_path(os.path.expanduser(name)) for name in names]
    for path in files:
        if not os.path.lexists(path) and not env_files.is_optional(path):
            raise SwitchError(f"--env-file: {path} does not exist: give an existing file, or none")
    return files


def _env_file_path(text: str) -> Path:
    """Return the absolute path of an env file. One behind a `current` link follows that to the next release."""
    path = releases.absolute(text)
    return path if releases.link_in(path.parent) else Path(os.path.abspath(text))


def create_folders(plan: Plan, keys: Iterable[str]) -> None:
    """Create the parts' missing folders, which are those that are named after the copy. Raises SwitchError."""
    if plan.sandbox:  # `run` creates them inside, where a link leads nowhere else
        return
    for part in (plan.parts[key] for key in keys):
        try:
            os.makedirs(part.folder, exist_ok=True)
        except OSError as error:
            raise SwitchError(f"cannot create {part.folder} ({error.strerror}): change the dir of {part.key}") from None


def find(values: Values) -> Copy:
    """Find the selected copy for a command that starts nothing. This works even if the file is invalid or deleted."""
    return find_all(values)[0]


def find_all(values: Values) -> list[Copy]:
    """Like `find`, but add the copy's duplicates, such as one whose runner was killed under another switch."""
    file, name = find_file(values, or_ended=True), chosen_name(values)
    known = sorted(known_copies(values), key=lambda each: -each[0].saved_at())
    if name is not None:
        matches = _named(known, name, file)
    elif file is not None:
        matches = discovery.of_file(known, file)
    else:
        starts = {_search_start(values), _typed_path(values)}
        matches = [(copy, each) for copy, each in known if starts & {Path(each.file), Path(each.file).parent}]
    live = [each for each in matches if is_live(*each)]
    if len({record.name for _, record in live or matches}) == 1:
        return live or matches[:1]
    if name is not None and file is None:
        raise SwitchError(f"no application is called {name}: `appswitch app ps --all` lists those that run")
    file = _require_file(values)
    name = name or loader.default_name(file, opener_for(values, file))
    if live := live or [
        each for each in discovery.of_file(known, file, name) if each[1].name == name and is_live(*each)
    ]:
        return _preferred(live, name)
    never_started = StateDir(switches.run_dirs(values)[0], name, paths.user_state(os.environ))
    ended = (each for each in matches if each[1].name == name)
    return [next(ended, (never_started, CopyRecord(name, str(file), ended=True)))]


def _named(known: list[Copy], name: str, file: Path | None) -> list[Copy]:
    """Return the copies of this name. Raises SwitchError if they belong to another file than the command's."""
    matches = [(copy, record) for copy, record in known if record.name == name]
    if file is None:
        return matches
    if own := discovery.of_file(matches, file, name):
        return own
    for copy, record in matches:
        exists = start_command.file_exists(record.file)
        if exists and not discovery.is_folder_gone(record, discovery.origin_of(copy, record)):
            raise SwitchError(f"{name} is a copy of {record.file}: run this command there, or give --file")
    return matches


def _preferred(live: list[Copy], default_name: str) -> list[Copy]:
    """Return those of a file's copies that a command without --as means. Raises SwitchError if that is unclear."""
    named = [each for each in live if each[1].name == default_name]
    renamed = [each for each in live if each not in named and discovery.origin_of(*each).has_default_name]
    if not named and not renamed and len(names := dict.fromkeys(record.name for _, record in live)) > 1:
        raise SwitchError(f"several copies of this folder are running ({', '.join(names)}): choose one with --as NAME")
    return [*named, *renamed] or live


def current_record(copy: StateDir, saved: CopyRecord, *, for_stopping: bool = False) -> CopyRecord:
    """Return the up-to-date record of a copy, from its runner if it has one, and print any warning.

    A runner of an incompatible release is such a warning, unless the record is `for_stopping` it.
    """
    try:
        record, warning = session.current_status(copy, saved, for_stopping=for_stopping)
    except session.IncompatibleRunner as error:
        record, warning = saved, str(error)
    if warning:
        warn(warning)
    return record


def not_running_message(values: Values, record: CopyRecord) -> str:
    """Return the "not running" message. It lists other copies, because the user may have meant one of those."""
    others = [other.name for _, other in live_copies(values) if other.name != record.name]
    hint = f"; `appswitch app ps --all` lists {', '.join(others[:5])}" if others else ""
    return f"{record.name} is not running{hint}"


def is_live(copy: StateDir, record: CopyRecord) -> bool:
    """Return whether the copy is running, or its runner was killed and may have left parts behind."""
    return copy.has_runner() or (not record.ended and record.is_of_this_boot)


def known_copies(values: Values) -> list[Copy]:
    """Return the user's copies under the named switch, or else under all default switches, whether running or not."""
    return discovery.copies(os.environ, switches.run_dirs(values), other_defaults=not switches.is_named(values))


def live_copies(values: Values) -> list[Copy]:
    return [each for each in known_copies(values) if is_live(*each)]


def enclosing(values: Values) -> Copy | None:
    """Return the copy to which this process belongs, as a command of `app run` or as a part, or None."""
    if not confine.is_nested():
        return None
    namespace = program_cgroup.of_group(os.getpid()) or procfs.network_namespace(os.getpid())
    likely_name = os.environ.get(APP_VARIABLE)
    for copy, record in sorted(known_copies(values), key=lambda each: each[1].name != likely_name):
        if record.name == likely_name or is_live(copy, record):
            session.trust_runners_switch(copy)
            with suppress(SwitchError):  # its switch is down
                programs = readiness.observe(copy.run_dir, record.digest).own_programs(record.digest)
                if any(program.namespace == namespace for program in programs):
                    return copy, record
    return None


def check_other_copies(values: Values, plan: Plan, replaced: Collection[StateDir]) -> None:
    """Before a folder is confined, raise SwitchError if another copy runs in it, and will not be replaced."""
    folder = Path(plan.file).parent
    leaving = {copy.path for copy in replaced}
    for copy, record in live_copies(values):
        record = _relocated(copy, record, folder)
        is_inside = loader.canonical(Path(record.file)).is_relative_to(releases.real(folder))
        if is_inside and record.digest != plan.digest and copy.path not in leaving:
            raise SwitchError(
                f"{record.name} runs from {record.file}, which the sandbox could rewrite: stop it first, with "
                f"`appswitch app down --file {shlex.quote(record.file)} --as {record.name}`"
            )


def _relocated(copy: StateDir, record: CopyRecord, folder: Path) -> CopyRecord:
    """Return a copy's record with the present path of its file, if its folder was moved to `folder`."""
    file = folder / os.path.basename(record.file)
    is_here = reconcile.is_same_folder(discovery.origin_of(copy, record).folder, discovery.origin_for(file).folder)
    return record._replace(file=str(file)) if is_here else record


def chosen_name(values: Values) -> str | None:
    try:
        return None if (name := values.one("--as")) is None else check_name(name.strip())
    except Refusal as refusal:
        raise UsageError(f"--as: {refusal}") from None


def _search_start(values: Values) -> Path:
    """Return the real path where the search for the application file starts."""
    return releases.real(_typed_path(values))


def _typed_path(values: Values) -> Path:
    """Return the absolute path of --file or of the current folder, with its links."""
    try:
        return releases.absolute(values.one("--file") or ".")
    except OSError:
        raise SwitchError("the current folder was removed: change to another") from None


def command_folder(values: Values) -> Path | None:
    """Return the real folder in which a start command that is given now would run, or None if --file names a file."""
    if start_command.is_command(path := _typed_path(values)):
        path = path.parent
    return releases.real(path) if os.path.isdir(path) else None


def search_folders(values: Values) -> list[Path]:
    """Return the folders in which the application is looked for, starting with the nearest."""
    if (folder := command_folder(values)) is None:
        return []
    return [folder] if values.flag("--file") else loader.search_folders(folder)


def written_file(values: Values) -> Path | None:
    """Return the app.toml or Procfile that --file or the current folder leads to, whatever is remembered."""
    if (folder := command_folder(values)) is None:
        path = loader.locate(_typed_path(values))
    else:
        path = loader.locate(folder) if values.flag("--file") else loader.find_file(folder)
    return path and loader.canonical(path)


def _require_file(values: Values, *, is_up: bool = False) -> Path:
    if (file := find_file(values, is_up=is_up)) is not None:
        return file
    if os.path.isdir(start := _search_start(values)):
        raise SwitchError(loader.missing_file_message(start, is_confined=values.flag("--sandbox")))
    raise SwitchError(f"{start} does not exist: give --file an app.toml, a Procfile or their folder")


def _file_or_command(values: Values, *, or_ended: bool, is_up: bool) -> Path | None:
    """Return the real path of the folder's file, or the one that stands for its start command."""
    folders = search_folders(values)
    if folders and start_command.is_command(_typed_path(values)):
        return start_command.file_in(folders[0])
    name = chosen_name(values)

    def rank(each: Copy) -> tuple[bool, float]:
        return not discovery.origin_of(*each).has_default_name, -each[0].saved_at()

    known = [each for each in known_copies(values) if name in (None, each[1].name)]
    copies = [each for each in known if is_live(*each)]
    if or_ended and not any(remembered_commands.first_in(folder, copies) for folder in folders):
        copies = known
    commands = RememberedCommands(values)
    return remembered_commands.choose(commands, folders, written_file(values), sorted(copies, key=rank), is_up=is_up)


def find_file(values: Values, *, or_ended: bool = False, is_up: bool = False) -> Path | None:
    """Return the application file. Another Procfile needs no --file while it runs, nor with `or_ended` after.

    The path may stand for a start command. With `is_up`, a remembered one wins even over a Procfile that runs.
    """
    if (path := _file_or_command(values, or_ended=or_ended, is_up=is_up)) is None:
        return None
    path = _identifying_path(values, path)
    if values.flag("--file") or start_command.is_command(path):
        return path
    name = chosen_name(values)
    relocated = ((copy, _relocated(copy, record, path.parent)) for copy, record in known_copies(values))
    known = [
        (copy, record)
        for copy, record in relocated
        if name in (None, record.name) and (record.file == str(path) or _stands_in_for(path, copy, record, name))
    ]
    records = [record for copy, record in known if is_live(copy, record)]
    files = {record.file for record in records or [record for _, record in known if or_ended]}
    return Path(files.pop()) if len(files) == 1 else path


def _identifying_path(values: Values, file: Path) -> Path:
    """Choose between a file's real path and that through a `current` link: the one in use, or else the typed one."""
    typed = releases.through_link(file.parent, _typed_path(values))
    if (linked := typed or releases.find_link(file.parent)) is None:
        return file
    choices = [linked / file.name, file] if typed else [file, linked / file.name]
    folders = {Path(record.file).parent for _, record in live_copies(values)}
    run_dir = switches.run_dirs(values)[0]
    in_use = (path for path in choices if path.parent in folders or discovery.has_programs(run_dir, path))
    return next(in_use, choices[0])


def _stands_in_for(path: Path, copy: StateDir, record: CopyRecord, name: str | None) -> bool:
    """Return whether a copy was started from another Procfile beside `path`, under `name` or the folder's own."""
    other = Path(record.file)
    if other.parent != path.parent or not loader.is_procfile(other) or not os.path.lexists(other):
        return False
    is_variant = loader.is_procfile(path) or other == loader.development_file(path.parent)
    has_name = record.name == (name or loader.default_name(other))
    return is_variant and (has_name or discovery.origin_of(copy, record).has_default_name)
