"""Finds an application's file and its default name, and reads it with its .env and its includes for the planner.

It follows includes to a depth of `MAX_DEPTH`.
"""

import os
import re
import shlex
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from appswitch.app.file import (
    allow_lists,
    app_toml,
    copy_variables,
    env_files,
    foreman_options,
    git_layout,
    implied_command,
    procfile,
    releases,
    start_command,
)
from appswitch.app.file.document import (
    INCLUDE,
    MAX_PARTS,
    ONCE,
    RUN,
    AppEntry,
    AppFile,
    FileError,
    format_value,
)
from appswitch.app.file.foreman_options import ForemanOptions
from appswitch.app.file.planner import Planner, Source
from appswitch.app.file.reading import Opener, display_path, read_text
from appswitch.app.plan import APP_VARIABLE, URL_VARIABLE, Plan
from appswitch.control.errors import SwitchError
from appswitch.launch import allow_list_file
from appswitch.model.containers.engine_tags import as_label
from appswitch.model.identity import Refusal, check_name

MAX_DEPTH = 16
FILE_NAMES, DEVELOPMENT_FILE = ("app.toml", "Procfile"), "Procfile.dev"
_COMPOSE_NAMES = [
    f"{prefix}compose.{suffix}" for prefix in ("", "docker-", "podman-", "container-") for suffix in ("yaml", "yml")
]
_COMPOSE_ADVICE = (
    "`appswitch app` does not start that by itself: run `appswitch app up -- docker compose up` "
    "(docs/guides/docker.md), use AppSwitch's runtime (docs/guides/compose.md), or write an app.toml"
)


class Checkout(NamedTuple):
    """The names that a folder implies: the application's default `name`, and a label if it is a linked git worktree."""

    name: str
    worktree: str = ""


class LoadOptions(NamedTuple):
    """`env_files` replaces those of the outermost file. `warn` gets warnings, and `on_wait` explains a delay.

    `command` has the words of the start command, if the path stands for one.

    The others are for sandboxes. `opener` opens every file, and `on_include` gets each included one before that. Both
    may raise SwitchError. `withheld` has the variables that no env file may use. `real_file` is where the
    application's path led when its sandbox was chosen, because a link may change at any moment.
    """

    env_files: Sequence[Path] | None = None
    warn: Callable[[str], object] = lambda _: None
    on_wait: Callable[[str], object] = lambda _: None
    opener: Opener = os.open
    on_include: Callable[[Path], object] = lambda _: None
    withheld: Collection[str] = ()
    real_file: Path | None = None
    command: Sequence[str] = ()


def load(path: Path, name: str | None, environment: Mapping[str, str], options: LoadOptions | None = None) -> Plan:
    """Return the plan of the application at `path`, under `name` if given. Raises SwitchError, such as FileError."""
    options = options or LoadOptions()
    real_file = options.real_file or canonical(path)
    path = path if releases.link_in(path.parent) else real_file
    name = name or default_name(path, options.opener)
    source = _Loader(environment, options).read(real_file, name, ())
    source = source._replace(name=source.document.name or checkout(path.parent).name)
    if link := releases.link_in(path.parent):
        for warning in _release_warnings(source, releases.real(link)):
            options.warn(warning)
    return Planner(source, str(path), name).plan()._replace(command=options.command)


def _release_warnings(source: Source, release: Path) -> Iterator[str]:
    """Yield a warning for each singleton whose folder would change with the next release, unless it has a `dir`."""
    for entry in source.document.entries.values():
        if entry.singleton and "dir" not in entry.lines and Path(source.folders[entry.name]).is_relative_to(release):
            yield (
                f"{source.document.path}:{entry.line}: {entry.name} runs in a release's folder, so the next "
                "deploy will be refused, because it would leave its files behind: set its `dir` to a folder outside "
                'the releases. If it runs code of the release, keep its data elsewhere, and set `dir` to "."'
            )
    for included in source.included.values():
        yield from _release_warnings(included, release)


def default_name(path: Path, opener: Opener = os.open) -> str:
    """Return the name of a file's copy, without reading its env files or includes. Raises SwitchError."""
    name, worktree = checkout(path.parent)
    if not is_procfile(path) and not start_command.is_command(path):
        name = _parse_toml(path, opener).name or name
    return f"{worktree}.{name}" if worktree else name


def canonical(path: Path) -> Path:
    """Resolve the folder but not the file: worktrees that link to one file are still different applications."""
    return Path(os.path.realpath(path.parent)) / path.name


def locate(path: Path) -> Path | None:
    """Return the application file at `path`, or in it if it is a folder. Return None if there is none."""
    if os.path.isdir(path):
        return _standard_file(path) or development_file(path)
    return path if os.path.lexists(path) else None


def find_file(start: Path) -> Path | None:
    """Return the file in `start` or above it. A Procfile.dev counts only if there is no app.toml and no Procfile."""
    return _nearest(start, _standard_file) or _nearest(start, development_file)


def development_file(folder: Path) -> Path | None:
    """Return the Procfile that the folder's .foreman names, or else its Procfile.dev, if that exists."""
    path = folder / DEVELOPMENT_FILE
    return _foremans_file(folder) or (path if os.path.isfile(path) else None)


def _foremans_file(folder: Path) -> Path | None:
    """Return the Procfile of this folder that its .foreman names, if that exists."""
    with suppress(SwitchError):  # reported when a Procfile is loaded
        name = _foreman_options(folder, lambda _: None, os.open).procfile or ""
        if "/" not in name.removeprefix("./") and name and is_procfile(folder / name) and os.path.isfile(folder / name):
            return folder / name
    return None


def unused_file_message(path: Path, start: Path) -> str | None:
    """Return a notice if the search from `start` has found a Procfile although one for development exists."""
    other = development_file(start) or development_file(path.parent)
    if other is None or other == path or path.name != "Procfile":
        return None
    return f"using {display_path(path)}; for {other.name}, add --file {shlex.quote(display_path(other))}"


def missing_file_message(folder: Path, *, is_confined: bool = False) -> str:
    """Explain that a folder has no application file. Suggest the command that it implies, or how to run Compose.

    With `is_confined`, the suggestion keeps the sandbox that the user has asked for.
    """
    up = "appswitch app up --sandbox" if is_confined else "appswitch app up"
    folders = search_folders(folder)
    for index, place in enumerate(folders):
        if command := implied_command.find(folders[index:]):
            where = f" in {place}" if index else ""
            return (
                f"{folder} has no app.toml or Procfile: to start it by the project's own command, "
                f"run `{up} -- {command}`{where}"
            )
    if compose := _nearest(folder, lambda place: _first_existing(place, _COMPOSE_NAMES)):
        return f"{folder} has no app.toml or Procfile, only {display_path(compose)}, and {_COMPOSE_ADVICE}"
    return (
        f"{folder} has no app.toml or Procfile: give the command that starts the project, as in "
        f"`{up} -- CMD`, write a file (see `appswitch app --help`), or give --file"
    )


def _standard_file(folder: Path) -> Path | None:
    path = _first_existing(folder, FILE_NAMES)
    return (_foremans_file(folder) or path) if path and is_procfile(path) else path


def _first_existing(folder: Path, names: Sequence[str]) -> Path | None:
    return next((folder / name for name in names if os.path.lexists(folder / name)), None)


def _nearest(start: Path, file_in: Callable[[Path], Path | None]) -> Path | None:
    """Return the file in `start`, or the nearest one above it in the same git checkout unless another user owns it."""
    if path := file_in(start):
        return path
    for folder in search_folders(start)[1:]:
        if path := file_in(folder):
            return path if path.lstat().st_uid in (0, os.geteuid(), start.stat().st_uid) else None
    return None


def search_folders(start: Path) -> list[Path]:
    """Return `start`, and the folders above it in the same git checkout."""
    folders = [start, *start.parents]
    roots = (index for index, folder in enumerate(folders) if os.path.lexists(folder / ".git"))
    return folders[: next(roots, 0) + 1]


def checkout(folder: Path) -> Checkout:
    """Derive a folder's names from its place in a repository."""
    if link := releases.link_in(folder):  # the name must be the same in each release
        return Checkout(_application_name(link.parent.name if link == folder else folder.name))
    if (worktree := git_layout.linked_worktree(folder)) is None:
        return Checkout(_application_name(folder.name))
    root, git_dir, common_dir = worktree
    is_bare = not common_dir.name.startswith(".")
    repository = common_dir.name.removesuffix(".git") if is_bare else common_dir.parent.name
    # Git appends a number when several worktrees have the same folder name, in which it replaces spaces and the like.
    numbered = re.fullmatch(rf"{re.escape(_letters_and_digits(root.name))}\d+", _letters_and_digits(git_dir.name))
    name = _application_name(repository if root == folder else folder.name)
    return Checkout(name, _dns_label(git_dir if numbered else root))


def _worktree_warning(folder: Path) -> str | None:
    """Return a warning if `folder` is in a linked worktree that lacks env files of the main checkout."""
    if (worktree := git_layout.linked_worktree(folder)) is None or worktree[2].name != ".git":
        return None
    return env_files.missing_in_worktree(folder, worktree[2].parent / folder.relative_to(worktree[0]))


def _letters_and_digits(name: str) -> str:
    return re.sub(r"[\W_]+", "", name)


def _dns_label(path: Path) -> str:
    return as_label(re.sub(r"[. ]+", "-", path.name).strip("-"))


def _application_name(folder: str) -> str:
    label = _dns_label(Path(folder or "app"))
    try:
        return check_name(label)
    except Refusal:  # such as "2024" or "localhost"
        return f"app-{label}"[:63]


def is_procfile(path: Path) -> bool:
    return "procfile" in path.name.lower() and path.suffix != ".toml"


def _parse_toml(path: Path, opener: Opener) -> AppFile:
    text = read_text(path, opener)
    try:
        return app_toml.parse(display_path(path), text)
    except FileError:
        is_yaml = path.suffix.lower() in (".yaml", ".yml")
        if (is_yaml and "compose" in path.name.lower()) or re.search(r"^services:", text, re.MULTILINE):
            raise SwitchError(f"{display_path(path)} is a Compose file, and {_COMPOSE_ADVICE}") from None
        raise


def _read_allow_lists(document: AppFile, folder: Path, opener: Opener) -> None:
    """Replace each `egress-allow` by its normalized list, with the entries of each @FILE."""
    tables: list[AppFile | AppEntry] = [document, *document.entries.values()]
    for table in tables:
        if (values := table.options.get(allow_lists.ALLOW)) is not None:
            try:
                entries = allow_list_file.expand(values, str(folder), opener)
                table.options[allow_lists.ALLOW] = [entries]
            except ValueError as error:
                reason = f"{allow_lists.ALLOW} {error}".replace(" --", " ")
                raise FileError(document.path, table.lines[allow_lists.ALLOW], reason) from None


def _foreman_options(folder: Path, warn: Callable[[str], object], opener: Opener) -> ForemanOptions:
    path = folder / foreman_options.FILE_NAME
    if not os.path.isfile(path):
        return ForemanOptions()
    return foreman_options.parse(display_path(path), read_text(path, opener), warn)


class _Loader:
    """Reads files recursively, limits their total number of entries, and gives each warning only once."""

    def __init__(self, environment: Mapping[str, str], options: LoadOptions) -> None:
        self._environment, self._options = environment, options
        self._env_files = env_files.EnvFiles(environment, self._warn, options.on_wait, options.opener, options.withheld)
        self._warnings: set[str] = set()
        self._entry_count = 0

    def read(self, path: Path, host: str, includers: tuple[Path, ...]) -> Source:
        """Load the file at `path`, which runs under the name `host`."""
        folder, chosen = path.parent, None if includers else self._options.env_files
        chosen = chosen and [each for each in chosen if os.path.lexists(each) or not env_files.is_optional(each)]
        if start_command.is_command(path) and not includers:
            document = start_command.parse(self._options.command, folder)
            paths = self._command_env_paths(folder) if chosen is None else chosen
        elif is_procfile(path):
            document, paths = self._read_procfile(path, host, chosen)
        else:
            document = _parse_toml(path, self._options.opener)
            line = document.lines.get("env-file", 1)
            paths = self._env_paths(folder, document.env_files, document.path, line) if chosen is None else chosen
        _read_allow_lists(document, folder, self._options.opener)
        own = copy_variables.of(document, host)
        copy_variables.expand_tables(document, own)
        name = document.name or checkout(folder).name
        source = Source(
            document,
            name,
            str(folder),
            self._variables(paths, own),
            {},
            included={},
            part_dotenv={},
            shell=self._environment,
        )
        for entry in document.entries.values():
            self._entry_count += 1
            if self._entry_count > MAX_PARTS:
                reason = f"an application has at most {MAX_PARTS} parts, with those that it includes"
                raise FileError(document.path, entry.line, reason)
            if entry.kind == INCLUDE:
                chain = (*includers, path)
                included = _included_file(document, entry, chain)
                self._options.on_include(included)
                source.included[entry.name] = self.read(included, entry.host_below(host), chain)
            elif entry.kind in (RUN, ONCE):
                working_folder = source.folders[entry.name] = _working_folder(document, entry, folder, own)
                part_paths = paths
                if entry.env_files is not None and chosen is None:
                    part_paths = self._env_paths(folder, entry.env_files, document.path, entry.line_of("env-file"))
                    source.part_dotenv[entry.name] = self._variables(part_paths, own)
                self._env_files.warn_of_hidden(part_paths, Path(working_folder), own, [*document.env, *entry.env])
        return source

    def _read_procfile(self, path: Path, host: str, paths: Sequence[Path] | None) -> tuple[AppFile, Sequence[Path]]:
        """Return the parsed Procfile and its env files, which are `paths` if those are given."""
        folder = path.parent
        opener = self._options.opener
        options = _foreman_options(folder, self._warn, opener)
        if paths is None:
            options_path = display_path(folder / foreman_options.FILE_NAME)
            paths = self._env_paths(folder, options.env_files, options_path, options.env_line)
        variables = self._env_files.variables(paths, {APP_VARIABLE: host}, quiet=True)  # the URL depends on the port
        port = options.port or variables.get("PORT", self._environment.get("PORT"))
        if not port and path.name == DEVELOPMENT_FILE and os.path.isfile(script := folder / "bin/dev"):
            with suppress(SwitchError):
                if other := procfile.port_of_script(read_text(script, opener)):
                    advice = f"set PORT={other}, or write port: {other} into {foreman_options.FILE_NAME}"
                    self._warn(f"{display_path(script)} starts at port {other}, but this does not run it: {advice}")
        return procfile.parse(display_path(path), read_text(path, opener), port, options.formation, self._warn), paths

    def _command_env_paths(self, folder: Path) -> Sequence[Path]:
        """Return no env files, because a start command reads its own. Warn if its worktree lacks them."""
        if warning := _worktree_warning(folder):
            self._warn(warning)
        return []

    def _env_paths(self, folder: Path, names: Sequence[str] | None, file: str, line: int) -> list[Path]:
        """Return the env files that this line of `file` names, or the default one if `names` is None."""
        warning = None if names == [] else _worktree_warning(folder)
        if warning:
            self._warn(warning)
        if names is None:
            return env_files.default_files(folder)
        paths = [folder / os.path.expanduser(name) for name in names]
        for path in paths:
            if not os.path.lexists(path) and not env_files.is_optional(path):
                reason = f"the env file {path} does not exist: create it, or choose others with --env-file"
                raise FileError(file, line, reason)
        return [path for path in paths if os.path.lexists(path)]

    def _variables(self, paths: Sequence[Path], own: Mapping[str, str]) -> dict[str, str]:
        """Return the variables of env files, and the copy's URL unless they set that themselves."""
        return {URL_VARIABLE: own[URL_VARIABLE]} | self._env_files.variables(paths, own)

    def _warn(self, message: str) -> None:
        if message not in self._warnings:
            self._warnings.add(message)
            self._options.warn(message)


def _included_file(document: AppFile, entry: AppEntry, chain: tuple[Path, ...]) -> Path:
    """Return the path of the file that `entry` includes. `chain` has the including files, outermost first."""

    def error(text: str) -> FileError:
        return FileError(document.path, entry.line_of(INCLUDE), text)

    target = chain[-1].parent / os.path.expanduser(entry.target)
    if (located := locate(target)) is None:
        problem = "has no app.toml or Procfile" if os.path.isdir(target) else "does not exist"
        raise error(f"app: {os.path.realpath(target)} {problem}; the path is relative to this file")
    path = canonical(located)
    if path in chain:
        cycle = " → ".join(map(display_path, (*chain[chain.index(path) :], path)))
        raise error(f"the includes form a cycle ({cycle}): remove one")
    if len(chain) >= MAX_DEPTH:
        raise error(f"applications nest at most {MAX_DEPTH} deep")
    return path


def _working_folder(document: AppFile, entry: AppEntry, folder: Path, own: Mapping[str, str]) -> str:
    """Return the real path of a part's folder. One that is named after the copy is created when the part starts."""
    expanded = copy_variables.expand(entry.dir, own)
    path = folder / os.path.expanduser(expanded)
    if not os.path.isdir(path) and (expanded == entry.dir or os.path.lexists(path)):
        reason = f"dir: {format_value(expanded)} is not a folder; it is relative to {folder}"
        raise FileError(document.path, entry.line_of("dir"), reason)
    return os.path.realpath(path)
