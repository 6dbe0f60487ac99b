"""Generates docs/reference/cli.md and cli/parsing/catalog.jsonl from the command definitions: `make cli-reference`."""

import re
from pathlib import Path

from appswitch.cli.main import COMMANDS
from appswitch.cli.parsing import catalog, help
from appswitch.cli.parsing.options import RUN_DIR, SWITCH

PAGE = Path(__file__).parents[1] / "docs/reference/cli.md"

#: The options that the page describes once, with their continuation lines, and a heading that has no other option.
_COMMON_OPTION = re.compile(r"\n  (?:--run-dir|--switch|-h, --help) .*(?:\n {4}.*)*")
_EMPTY_SECTION = re.compile(r"\n\n(?:Other options|Options):(?!\n )")


def text() -> str:
    parts = [
        "# Command reference",
        "This page is generated from `appswitch COMMAND --help` by `make cli-reference`. `appswitch COMMAND -h` shows "
        "only the common options and the examples.",
        "| task | commands |\n|---|---|\n"
        + "\n".join(
            f"| {title} | {', '.join(f'[{name}](#{name})' for name in names)} |" for title, names in help.GROUPS.items()
        ),
        _common_options(),
    ]
    for command in help.topics(COMMANDS):
        heading = "##" if command.name in COMMANDS else "###"
        own_help = _EMPTY_SECTION.sub("", _COMMON_OPTION.sub("", help.help_text(command)))
        parts.append(f"{heading} {command.name}\n```text\n{own_help}\n```")
    return "\n\n".join(parts) + "\n"


def _common_options() -> str:
    """Return the section on the options that nearly all commands have."""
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
    ]
    return "\n".join(lines)


def catalog_text() -> str:
    return "".join(f"{line}\n" for line in catalog.lines(help.topics(COMMANDS)))


if __name__ == "__main__":
    PAGE.write_text(text())
    Path(catalog.PATH).write_text(catalog_text())
