"""Formats the help texts: `-h` gives a summary that fits one screen, and `--help` gives everything.

The man pages and the reference in docs/ use the parts of `--help`.
"""

import re
import textwrap
from collections.abc import Iterable, Iterator, Mapping
from itertools import groupby

from appswitch.cli.commands import load
from appswitch.cli.parsing.options import RUN_DIR, Command, Option, all_options

WIDTH = 80
#: An option whose name and placeholder are longer than this gets a line of its own.
_MAX_TERM_WIDTH = 26

ABOUT = (
    "Gives unmodified programs their own name, virtual IP and tags, by which they find each other wherever they run."
)
FIRST_STEPS = ("appswitch run --name web -- python3 -m http.server 80", "appswitch run -- curl http://web/")
#: The commands, grouped by task.
GROUPS = {
    "Run programs": (
        "run",
        "profile",
        "home",
        "app",
        "forward",
        "wait",
        "ps",
        "tag",
        "debug",
        "drain",
        "undrain",
        "stop",
    ),
    "See services and traffic": ("services", "inspect", "flows", "events", "top", "ui"),
    "Control access": ("policy", "allow", "denials", "resolve", "fault"),
    "Operate the switch": ("up", "down", "status", "config", "logs", "doctor", "daemon"),
    "Connect hosts": ("token", "join", "members", "leave", "reservations", "trust", "audit", "key"),
    "Run containers": ("container", "kubernetes"),
    "Other": ("apparmor", "completion", "version"),
}
#: The commands that `appswitch -h` describes. It only names the others.
_COMMON_COMMANDS = ("run", "app", "ps", "stop", "services", "flows", "ui", "denials", "up", "down", "status", "doctor")
#: The arguments of each command's examples.
EXAMPLES = {
    "run": (
        "--name web -- python3 -m http.server 80",
        "--wait-for web -- curl http://web/",
        "--name api --health http:/ready --expose 8080:80 -- ./api",
    ),
    "app": ("up -d", "run -- pytest", "logs -f api", "down"),
    "forward": ("db:5432", "15432:db:5432 --via staging", "--name db pg.corp.example:5432"),
    "wait": ("db:5432", "--timeout 10s db web"),
    "ps": ("", "--connections", "--port 80"),
    "tag": ("web tier=front", "web tier- --all-hosts"),
    "drain": ("web", "--host ."),
    "undrain": ("web",),
    "stop": ("web --drain 30s",),
    "services": ("", "--filter 'name=web-*' --watch"),
    "inspect": ("web",),
    "debug": ("web -- py-spy dump --pid 4242", "4242 -- gdb -iex 'set sysroot /' -p 4242", "db"),
    "flows": ("--to web --since 10m", "--verdict denied --follow"),
    "events": ("--since 1h", "--follow"),
    "top": ("--all-hosts",),
    "ui": ("--port 8400",),
    "policy": ("suggest --since 1h > policy.toml", "check policy.toml", "apply policy.toml", "test web db:5432"),
    "profile": ("add codex", "list"),
    "home": ("list", "prune --force"),
    "allow": ("agent", "agent docs.example.com:443", "agent --remove @extra.txt"),
    "fault": ("add --to db:5432 --refuse --first 2", "add --from api --to db --hang --for 30s", "list", "clear"),
    "denials": ("", "--exit-code --filter client=build"),
    "resolve": ("db:5432 --as web",),
    "up": ("", "--node-interface eth0", "--join TOKEN", "--upgrade"),
    "down": ("",),
    "status": ("", "--all -o json"),
    "config": ("show",),
    "logs": ("--level warning --follow",),
    "doctor": ("",),
    "apparmor": ("install", "show"),
    "daemon": ("",),
    "token": ("", "--ttl 1h --uses 3 --host 'web-*'", "--ephemeral --absence 15m --ttl 90d", "list"),
    "trust": ("", "init", "enforce", "export authority.pem", "rotate"),
    "audit": ("", "--action refused --since 1d"),
    "join": ("TOKEN",),
    "reservations": ("", "release db", "release --host web-3"),
    "members": ("", "remove web-3"),
    "leave": ("",),
    "key": ("list",),
    "container": ("install docker", "install containerd --dry-run"),
    "kubernetes": ("agent --node node-1 --kubeconfig admin.conf",),
    "completion": ("bash",),
    "version": ("-o json",),
}


def overview(commands: Mapping[str, str]) -> str:
    """Return the text of `appswitch --help`. `commands` maps each command to its summary."""
    lines = _overview_introduction()
    width = max(map(len, commands))
    for title, names in GROUPS.items():
        lines += ["", f"{title}:", *_table(((name, commands[name]) for name in names), width)]
    return "\n".join([*lines, "", "Run `appswitch COMMAND --help` for its options and examples."])


def short_overview(commands: Mapping[str, str]) -> str:
    """Return the text of `appswitch -h`. `commands` maps each command to its summary."""
    common = [(name, commands[name]) for name in _COMMON_COMMANDS]
    others = [
        (title, ", ".join(name for name in names if name not in _COMMON_COMMANDS)) for title, names in GROUPS.items()
    ]
    lines = _overview_introduction()
    lines += ["", "Common commands:", *_table(common, _term_width(common))]
    lines += ["", "More commands:", *_table(others, _term_width(others))]
    lines += ["", "Run `appswitch COMMAND -h` for its common options and examples."]
    return "\n".join([*lines, "Run `appswitch --help` for a description of every command."])


def _overview_introduction() -> list[str]:
    return ["Usage: appswitch COMMAND ...", "", *_wrap(ABOUT), "", *(f"  {line}" for line in FIRST_STEPS)]


def topics(names: Iterable[str]) -> Iterator[Command]:
    """Yield the named commands, each followed by its subcommands. Each has a help text and a man page."""
    for name in names:
        command = load(name)
        yield command
        yield from command.subcommands.values()


def help_text(command: Command) -> str:
    """Return the text of a command's `--help`."""
    lines = _introduction(command)
    sections = option_sections(command)
    width = _term_width(row for rows in sections.values() for row in rows)
    for title, rows in sections.items():
        lines += ["", f"{title}:", *_table(rows, width)]
    for verbatim, parts in blocks(command.details):
        lines.append("")
        lines += (f"  {part}" for part in parts) if verbatim else (line for part in parts for line in _wrap(part))
    if command.subcommands:
        lines += ["", f"Run `appswitch {command.name} COMMAND --help` for its options and examples."]
    return "\n".join(lines)


def short_help_text(command: Command) -> str:
    """Return the text of a command's `-h`, which leaves out the rarer options and the details."""
    lines = _introduction(command)
    if rows := [_option_row(option) for option in _common_options(command)]:
        lines += ["", "Common options:" if command.common_options else "Options:", *_table(rows, _term_width(rows))]
    lines.append("")
    if command.subcommands:
        lines.append(f"Run `appswitch {command.name} COMMAND -h` for its options and examples.")
    return "\n".join([*lines, f"Run `appswitch {command.name} --help` for all options and details."])


def _common_options(command: Command) -> list[Option]:
    """Return the options that the command names as common, or else all but the choice of a switch."""
    if not command.common_options:
        return [option for option in command.options if option is not RUN_DIR]
    by_name = {option.name: option for option in all_options(command.options)}
    return [by_name[name] for name in command.common_options.split()]


def _introduction(command: Command) -> list[str]:
    """Return the lines that both help texts begin with: the usage, the summary, the examples and the subcommands."""
    lines = _wrap(f"Usage: appswitch {command.name} {command.usage}", indent=" " * 4)
    lines += ["", *_wrap(command.summary), "", "Examples:", *(f"  {line}" for line in examples(command))]
    if command.subcommands:
        briefs = [(name, subcommand.brief) for name, subcommand in command.subcommands.items()]
        lines += ["", "Commands:", *_table(briefs, max(map(len, command.subcommands)))]
    return lines


def examples(command: Command) -> list[str]:
    return [f"appswitch {command.name} {args}".rstrip() for args in command.examples or EXAMPLES[command.name]]


def option_sections(command: Command) -> dict[str, list[tuple[str, str]]]:
    """Return the syntax and the description of each option, by heading. Options without a group come last."""
    rows = {option.name: _option_row(option) for option in all_options(command.options)}
    sections = {title: [rows.pop(name) for name in names.split()] for title, names in command.option_groups.items()}
    return sections | {"Other options" if sections else "Options": list(rows.values())}


def _option_row(option: Option) -> tuple[str, str]:
    names = f"{option.short}, {option.name}" if option.short else option.name
    value = f"[={option.metavar}]" if option.optional else f" {option.metavar}"
    return f"{names}{value}".rstrip(), option.help + (" (repeatable)" if option.many else "")


def blocks(text: str) -> Iterator[tuple[bool, list[str]]]:
    """Split a command's details into indented blocks and paragraphs. Yield whether each is verbatim, and its parts.

    The parts of an indented block are its lines. A paragraph is split wherever a source line ends with a full stop, and
    each part is printed on a new line.
    """
    for paragraph in text.split("\n\n"):
        for indented, lines in groupby(filter(None, paragraph.splitlines()), lambda line: line.startswith(" ")):
            joined = "\n".join(lines)
            if indented:
                yield True, textwrap.dedent(joined).splitlines()
            else:
                yield False, [part.replace("\n", " ") for part in re.split(r"(?<=\.)\n", joined)]


def _term_width(rows: Iterable[tuple[str, str]]) -> int:
    """Return the width of a table's first column."""
    return max((len(term) for term, _ in rows if len(term) <= _MAX_TERM_WIDTH), default=_MAX_TERM_WIDTH)


def _table(rows: Iterable[tuple[str, str]], width: int) -> Iterator[str]:
    """Yield the lines of a two-column table whose first column is `width` wide."""
    margin = " " * (width + 4)
    for term, text in rows:
        if len(term) > width:
            yield f"  {term}"
        yield from _wrap(text, margin if len(term) > width else f"  {term:<{width}}  ", margin)


def _wrap(text: str, first_indent: str = "", indent: str = "") -> list[str]:
    return textwrap.wrap(text, WIDTH, initial_indent=first_indent, subsequent_indent=indent, break_on_hyphens=False)
