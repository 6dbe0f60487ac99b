"""Generates docs/reference/cli.md and cli/parsing/catalog.jsonl from the command definitions: `make cli-reference`."""

from pathlib import Path

from appswitch.cli.main import COMMANDS
from appswitch.cli.parsing import catalog, help

PAGE = Path(__file__).parents[1] / "docs/reference/cli.md"


def text() -> str:
    parts = [
        "# Command reference",
        "This page is generated from `appswitch COMMAND --help` by `make cli-reference`. `appswitch COMMAND -h` shows "
        "only the common options and the examples.",
        "| task | commands |\n|---|---|\n"
        + "\n".join(
            f"| {title} | {', '.join(f'[{name}](#{name})' for name in names)} |" for title, names in help.GROUPS.items()
        ),
    ]
    for command in help.topics(COMMANDS):
        heading = "##" if command.name in COMMANDS else "###"
        parts.append(f"{heading} {command.name}\n```text\n{help.help_text(command)}\n```")
    return "\n\n".join(parts) + "\n"


def catalog_text() -> str:
    return "".join(f"{line}\n" for line in catalog.lines(help.topics(COMMANDS)))


if __name__ == "__main__":
    PAGE.write_text(text())
    Path(catalog.PATH).write_text(catalog_text())
