"""Parses a Procfile, with the conventions of foreman and Heroku. This module does no I/O.

Databases and message brokers, which start before `release`, are recognised by the name of the process or of its
program, such as `db` or `redis-server`.
"""

import re
from collections.abc import Callable, Mapping, Sequence

from appswitch.app.file import document
from appswitch.app.file.document import LISTEN, ONCE, RUN, AppEntry, AppFile, FileError
from appswitch.app.plan import PROCESS_VARIABLE
from appswitch.model.options.program_spec import ProgramSpec
from appswitch.util.text.number import whole

_FIRST_PORT, _PORT_STEP = 5000, 100
_NAME = re.compile(r"[\w-]+")
#: Matches the usual ways in which a command names its port: `-p 3000`, `PORT=3000`, `-b :3000`, `runserver 3000`.
_NAMED_PORT = re.compile(
    r"(?:(?<!\S)(?:-p|--port|PORT)[= ]?|(?<!\S)(?:-b|--bind|-S|runserver|http\.server)[= ](?:\S{0,64}:)?)"
    r"(\d{2,5})(?![\w.:])"
)
#: Matches the port that a script gives to foreman: `PORT="${PORT:-3000}"`, `PORT=3000`, `foreman start -p 3000`.
_SCRIPT_PORT = re.compile(r"""^[^#\n]{0,200}?(?:\bPORT(?::-|:?=["']?)| (?:-p|--port)[= ])(\d{2,5})\b""", re.MULTILINE)
_DATABASE = re.compile(
    r"(redis|valkey|keydb|rabbitmq|nats|kafka)(-[a-z]+-server|-server.*)?|postgres(ql)?|postmaster|pg(_ctl|bouncer)?"
    r"|(mysql|mariadb)(d|d.safe)?|mongo(d|db)?|memcached|beanstalkd|mosquitto|dragonfly|db|database"
)
#: Matches what may precede the program in a shell's command.
_PREFIX = re.compile(r"\w+=.*|exec|env|nice|nohup")


def parse(
    path: str, text: str, port: str | None, formation: Mapping[str, int], warn: Callable[[str], object]
) -> AppFile:
    """Parse a Procfile, and warn of the lines that are skipped. Raises FileError.

    The first process gets `port` ($PORT), and each further one 100 more. `formation` has the number of instances by
    name, with "all" for the others. Without one, each process has one instance.
    """
    entries = _parse_lines(path, text, warn)
    first_port = whole(port.strip(), 1, 65535) if port else _FIRST_PORT
    if first_port is None:
        reason = f"$PORT is {document.format_value(port)}: set it to a port from 1 to 65535, or unset it"
        raise FileError(path, 1, reason)
    counts = {name: formation.get(name, formation.get("all", 0 if formation else 1)) for name in entries}
    if not any(counts.values()):
        raise FileError(path, 1, "the formation in .foreman starts none of these processes: add all=1 to it")
    for entry in entries.values():
        entry.env = {PROCESS_VARIABLE: f"{entry.name}.1"}
        entry.options[ProgramSpec.exclusive_ports.option] = ["true"]
    for index, entry in enumerate(entry for entry in entries.values() if entry.kind == RUN):
        entry.env["PORT"] = str(first_port + _PORT_STEP * index)
        entry.instances = counts[entry.name]
        if formation:
            entry.lines["instances"] = entry.line
        if entry.name == "web":
            entry.ready, entry.opens_any = LISTEN, True
        else:
            entry.opens_privately = not _is_database(entry)
    entries = {name: entry for name, entry in entries.items() if counts[name]}
    _order_around_release(entries)
    return AppFile(path, entries)


def _order_around_release(entries: Mapping[str, AppEntry]) -> None:
    """Start the databases before `release`, which usually migrates them, and all other processes after it."""
    if (release := entries.get("release")) is None:
        return
    for entry in (entry for entry in entries.values() if entry.kind == RUN):
        if entry.name != "web" and _is_database(entry):
            release.needs.append(entry.name)
            entry.may_not_listen = True  # it may use a Unix socket, or run in Docker
        else:
            entry.needs = ["release"]


def expected_port(command: Sequence[str], port: str) -> int:
    """Return the port on which a process will probably listen: the one that its command names, or else `port`."""
    return named_port(command) or int(port)


def named_port(command: Sequence[str]) -> int | None:
    """Return the port that a command names, if any."""
    return whole(match[1], 1, 65535) if (match := _NAMED_PORT.search(" ".join(command))) else None


def port_of_script(text: str) -> int | None:
    """Return the first port that a script such as Rails' bin/dev sets, unless it is the default."""
    port = whole(match[1], 1, 65535) if (match := _SCRIPT_PORT.search(text)) else None
    return None if port == _FIRST_PORT else port


def mentions_port(command: Sequence[str]) -> bool:
    return "PORT" in (line := " ".join(command)) or bool(_NAMED_PORT.search(line))


def _is_database(entry: AppEntry) -> bool:
    """Return whether the process, or a program that its command starts, has the name of a database or a broker."""
    line = entry.command[2] if entry.command[:2] == ["/bin/sh", "-c"] else " ".join(entry.command)
    commands = (command.split() for command in re.split(r"[;&|]", line))
    programs = (next((word for word in words if not _PREFIX.fullmatch(word)), "") for words in commands)
    return any(_DATABASE.fullmatch(name.rpartition("/")[2]) for name in (entry.name, *programs))


def _parse_lines(path: str, text: str, warn: Callable[[str], object]) -> dict[str, AppEntry]:
    entries: dict[str, AppEntry] = {}
    skipped = []
    for number, line in enumerate(text.split("\n"), 1):
        if not line.strip() or line.lstrip().startswith("#"):
            continue
        raw_name, _, command = (piece.strip() for piece in line.partition(":"))
        if not command or not _NAME.fullmatch(raw_name):
            skipped.append(number)
            continue
        try:
            name = document.part_name(raw_name, entries)
        except ValueError as error:
            raise FileError(path, number, str(error)) from None
        try:
            arguments = document.shell_command(document.check_value(command))
        except ValueError as error:
            raise FileError(path, number, f"the command {error}") from None
        entries[name] = AppEntry(name, number, ONCE if name == "release" else RUN, arguments)
    if not entries:
        raise FileError(path, min(skipped, default=1), "the file has no process: add a line such as web: npm start")
    if skipped:
        warn(document.skipped_lines_message(path, skipped, "NAME: COMMAND, such as web: npm start"))
    return entries
