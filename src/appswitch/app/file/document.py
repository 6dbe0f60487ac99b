"""The parsed contents of one app.toml or Procfile, before includes are resolved, and checks that both parsers use."""

import re
import signal
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field

from appswitch.control.errors import SwitchError
from appswitch.model.apps.app_tags import COMMAND_PART, PART_NAME

#: The kinds of entries. EXTERNAL is `app = { name = … }`.
RUN, ONCE, INCLUDE, EXTERNAL = "run", "once", "app", "external"
NEVER, ON_FAILURE, ALWAYS = RESTARTS = "no", "on-failure", "always"
#: The values of `ready`, which says when a part counts as ready. With AUTO the part may or may not be a server.
LISTEN, START, AUTO = "listen", "start", "auto"

#: The key of an entry of the kind RUN that forwards to a server outside.
OUTSIDE = "outside"
#: The value of `exclusive-ports` that extends it to other hosts.
IN_CLUSTER = "cluster"
STOP_SIGNALS = ("TERM", "INT", "QUIT", "HUP", "USR1", "USR2", "WINCH", "KILL")

MAX_PARTS, MAX_INSTANCES, MAX_ENV_FILES = 500, 100, 32
#: The maximum size in bytes of one argument or environment variable; execve(2) allows 128 KiB.
MAX_VALUE = 100_000
_MAX_LISTED = 20

_PLAIN_COMMAND = re.compile(r"[\w./+-]+( +[\w@%+=:,./-]+)*")
SHELL_BUILTINS = re.compile(r"\.|cd|command|eval|exec|exit|export|read|set|source|time|trap|ulimit|umask|unset|wait")


class FileError(SwitchError):
    """An error at a line of an application file."""

    def __init__(self, path: str, line: int, text: str) -> None:
        super().__init__(f"{path}:{line}: {text}")
        self.path, self.line, self.text = path, line, text


@dataclass(slots=True)
class AppEntry:
    """A table of app.toml, or a line of a Procfile."""

    name: str
    line: int
    kind: str
    command: list[str] = field(default_factory=list)
    target: str = ""  # an include's path, or an external application's name
    outside: list[str] = field(default_factory=list)  # each [LOCAL:]HOST:PORT, before variables are expanded
    needs: list[str] = field(default_factory=list)
    calls: list[str] = field(default_factory=list)  # the entries that it may reach without waiting for them
    dir: str = "."
    env: dict[str, str] = field(default_factory=dict)
    env_files: list[str] | None = None  # None stands for those of its file
    instances: int = 1
    singleton: bool = False
    per_host: bool = False
    restart: str = NEVER
    stop_signal: int = signal.SIGTERM
    stop_timeout: float | None = None
    ready: str | int = AUTO
    may_not_listen: bool = False  # with AUTO, the parts that need it do not insist on a listener
    opens_any: bool = False  # every port that the part listens on is opened
    opens_privately: bool = False  # likewise, but only for its own user
    options: dict[str, list[str]] = field(default_factory=dict)  # those of `appswitch run`, without `--`
    lines: dict[str, int] = field(default_factory=dict)  # the line number of each key

    @property
    def reaches(self) -> list[str]:
        """The names of the entries to which `strict` lets it connect, unless they are steps."""
        return list(dict.fromkeys([*self.needs, *self.calls]))

    def line_of(self, key: str) -> int:
        return self.lines.get(key, self.line)

    def host_below(self, host: str) -> str:
        """Return its virtual host, given its file's. An include, or a part with a name or address, gets a subdomain."""
        if self.kind == EXTERNAL:
            return self.target
        if self.kind == INCLUDE or self.options.keys() & {"name", "ip"}:
            return f"{self.options.get('name', [self.name])[0].lower()}.{host}"
        return host


@dataclass(slots=True)
class AppFile:
    """One parsed application file. `path` is formatted for error messages, and `lines` has the line of each key."""

    path: str
    entries: dict[str, AppEntry]
    name: str | None = None
    ip: str | None = None
    strict: bool = False
    docker: bool = False
    setup: str = ""
    options: dict[str, list[str]] = field(default_factory=dict)  # `egress-allow` and `egress-audit`, for all parts
    host_ports: tuple[int, ...] = ()
    env: dict[str, str] = field(default_factory=dict)
    env_files: list[str] | None = None  # None stands for .env, if that exists
    lines: dict[str, int] = field(default_factory=dict)


def stop_signal_named(word: str) -> signal.Signals | None:
    """Return the stop signal with a name such as `INT` or `sigint`, or None if there is none."""
    name = word.upper().removeprefix("SIG")
    return signal.Signals[f"SIG{name}"] if name in STOP_SIGNALS else None


def format_value(value: object) -> str:
    """Format a value for an error message, truncated to 80 characters."""
    text = repr(value).lower() if isinstance(value, bool) else repr(value)
    return text if len(text) <= 80 else text[:80] + "…"


def format_names(names: Iterable[str]) -> str:
    """Format a list for a message, without duplicates, and shortened if it is long."""
    unique = [name[:80] for name in dict.fromkeys(names)]
    return ", ".join(unique[:_MAX_LISTED]) + (f" and {len(unique) - _MAX_LISTED} more" if unique[_MAX_LISTED:] else "")


def skipped_lines_message(path: str, lines: Sequence[int], expected: str) -> str:
    """Return the warning for the lines of a file that have no effect."""
    subject = f"lines {format_names(map(str, lines))} are" if lines[1:] else "this line is"
    return f"{path}:{lines[0]}: {subject} skipped: expected {expected}"


def env_file_names(values: Sequence[str]) -> list[str]:
    """Return the paths that `env-file` or --env-file gives. Raises ValueError with a message that follows the key."""
    names = [check_value(value.strip()) for value in values]
    if [name.lower() for name in names] == ["none"]:
        return []
    if any(name.lower() in ("", "none") for name in names):
        raise ValueError("takes the paths of files, or only none")
    if len(names) > MAX_ENV_FILES:
        raise ValueError(f"takes at most {MAX_ENV_FILES} files")
    return names


def part_name(raw_name: str, others: dict[str, AppEntry]) -> str:
    """Return the lower-case name for a new entry. Raises ValueError if it is invalid or already among `others`."""
    name = raw_name.lower()
    if not PART_NAME.fullmatch(name):
        raise ValueError(
            f"{format_value(raw_name)} cannot name a part: use up to 63 letters, digits, '_' and inner '-'"
        )
    if name == COMMAND_PART:
        raise ValueError(f"{name} is the name of the commands of `appswitch app run`: choose another")
    if name in others:
        raise ValueError(f"the part {name} is already defined at line {others[name].line}: rename one")
    if len(others) >= MAX_PARTS:
        raise ValueError(f"an application has at most {MAX_PARTS} parts")
    return name


def check_value(text: str) -> str:
    """Return `text`. Raises ValueError, with a message that follows a key's name, if execve(2) would reject it."""
    if "\0" in text:
        raise ValueError("contains a NUL character: remove it")
    if len(text.encode(errors="replace")) > MAX_VALUE:
        raise ValueError(f"is longer than {MAX_VALUE:,} bytes: put it into a file")
    return text


def shell_command(text: str) -> list[str]:
    """Return the argv for a command line. A shell is used only if needed, so that signals reach the command itself."""
    argv = text.split()
    if _PLAIN_COMMAND.fullmatch(text.strip()) and not SHELL_BUILTINS.fullmatch(argv[0]):
        return argv
    return ["/bin/sh", "-c", text]
