"""Generates docs/reference/cli.md and cli/parsing/catalog.jsonl from the command definitions: `make cli-reference`."""

import re
from collections import Counter
from pathlib import Path

from appswitch.cli.main import COMMANDS
from appswitch.cli.parsing import catalog, help
from appswitch.cli.parsing.options import RUN_DIR, SWITCH, Command

PAGE = Path(__file__).parents[1] / "docs/reference/cli.md"

#: An option's syntax and description.
Row = tuple[str, str]

#: The options that a command's section does not even name.
_IMPLIED_OPTIONS = (RUN_DIR.name, SWITCH.name, "--help")
#: An option that this many commands share is described among the common options, and any other where it first appears.
_MIN_COMMON_USES = 7
_COMMON_LINK = "[common options](#common-options)"
_EMPTY_SECTION = re.compile(r"\n\n[A-Z][a-z ]+:(?=\n\n(?! )|\Z)")
#: The paragraphs that are left to `--help`: the keys of JSON, and the pointer to the subcommands' help.
_OMITTED_PARAGRAPH = re.compile(r"\n+(?:JSON: |Run `appswitch \w+ COMMAND --help`).*(?:\n.+)*")


def text() -> str:
    uses = Counter(row for command in help.topics(COMMANDS) for row in _rows(command))
    common = [row for row, count in uses.items() if count >= _MIN_COMMON_USES and _name(row) not in _IMPLIED_OPTIONS]
    parts = [
        "# Command reference",
        "This page is generated from `appswitch COMMAND --help` by `make cli-reference`. That help also lists the "
        "keys of each command's JSON. `appswitch COMMAND -h` shows only the main options and the examples.",
        "| task | commands |\n|---|---|\n"
        + "\n".join(
            f"| {title} | {', '.join(f'[{name}](#{name})' for name in names)} |" for title, names in help.GROUPS.items()
        ),
        _common_options(common),
    ]
    described = dict.fromkeys(common, _COMMON_LINK)
    for command in help.topics(COMMANDS):
        parts.append(_section(command, described))
        for row in _rows(command):
            described.setdefault(row, f"[{command.name}](#{command.name.replace(' ', '-')})")
    return "\n\n".join(parts) + "\n"


def _rows(command: Command) -> list[Row]:
    return [row for rows in help.option_sections(command).values() for row in rows]


def _name(row: Row) -> str:
    """Return an option's long name."""
    syntax, _ = row
    return str(re.findall(r"--[\w-]+", syntax)[0])


def _section(command: Command, described: dict[Row, str]) -> str:
    """Return a command's section. `described` has a link for each option that an earlier section describes."""
    own_help = _OMITTED_PARAGRAPH.sub("", help.help_text(command))
    shared: dict[str, list[str]] = {}
    for row in _rows(command):
        if _name(row) in _IMPLIED_OPTIONS:
            own_help = _without_option(own_help, row)
        elif row in described:
            own_help = _without_option(own_help, row)
            shared.setdefault(described[row], []).append(f"`{_name(row)}`")
    heading = "##" if command.name in COMMANDS else "###"
    lines = [f"{heading} {command.name}", "```text", _EMPTY_SECTION.sub("", own_help), "```"]
    if shared:
        groups = "; ".join(f"{', '.join(names)} ({link})" for link, names in shared.items())
        lines += ["", f"Shared options: {groups}."]
    return "\n".join(lines)


def _without_option(help_text: str, row: Row) -> str:
    """Remove an option's line and its continuation lines."""
    syntax, _ = row
    return re.sub(rf"\n  {re.escape(syntax)}(?=\s).*(?:\n {{4}}.*)*", "", help_text, count=1)


def _common_options(common: list[Row]) -> str:
    """Return the section on the options that many commands have."""
    commands = [command for command in help.topics(COMMANDS) if not command.subcommands]
    exceptions = ", ".join(f"`{command.name}`" for command in commands if RUN_DIR not in command.options)
    lines = [
        "## Common options",
        "",
        "Every command takes `-h` and `--help`. Two more options choose the switch:",
        "",
        *(f"- `{option.name} {option.metavar}`: {option.help}" for option in (RUN_DIR, SWITCH)),
        "",
        f"Only these commands lack those two: {exceptions}.",
        "",
        "A command takes the following options if its section names them:",
        "",
        *(f"- `{syntax}`: {description}" for syntax, description in common),
    ]
    return "\n".join(lines)


def catalog_text() -> str:
    return "".join(f"{line}\n" for line in catalog.lines(help.topics(COMMANDS)))


if __name__ == "__main__":
    PAGE.write_text(text())
    Path(catalog.PATH).write_text(catalog_text())
