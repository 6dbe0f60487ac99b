"""Generates docs/reference/cli.md from the command definitions. Run it with `make cli-reference`."""

from pathlib import Path

from appswitch.cli import help
from appswitch.cli.main import COMMANDS

PAGE = Path(__file__).parents[1] / "docs/reference/cli.md"


def text() -> str:
    parts = [
        "# Command reference",
        "This page is generated from `appswitch COMMAND --help` by `make cli-reference`.",
        "| task | commands |\n|---|---|\n"
        + "\n".join(
            f"| {title} | {', '.join(f'[{name}](#{name})' for name in names)} |" for title, names in help.GROUPS.items()
        ),
    ]
    for command in help.topics(COMMANDS):
        heading = "##" if command.name in COMMANDS else "###"
        parts.append(f"{heading} {command.name}\n```text\n{help.help_text(command)}\n```")
    return "\n\n".join(parts) + "\n"


if __name__ == "__main__":
    PAGE.write_text(text())
