"""Generates man pages, in man(7) format, from the `--help` texts."""

import re
from collections.abc import Iterable
from importlib import import_module

from appswitch import __version__
from appswitch.cli import help
from appswitch.cli.main import COMMANDS
from appswitch.cli.options import Command, option_rows

_SPECIAL = {"\\": r"\e", "-": r"\-", "'": r"\(aq", "`": r"\(ga", "~": r"\(ti", "^": r"\(ha"}


def pages() -> dict[str, str]:
    """Return the text of each man page, by file name."""
    commands = {name: import_module(f"appswitch.cli.{name}").COMMAND for name in COMMANDS}
    return {"appswitch.1": _overview()} | {
        f"appswitch-{name}.1": _command_page(command) for name, command in commands.items()
    }


def _overview() -> str:
    groups = (
        f".SS {title}\n" + _list([(f"appswitch-{name}(1)", COMMANDS[name]) for name in names])
        for title, names in help.GROUPS.items()
    )
    sections = {
        "SYNOPSIS": _line("appswitch COMMAND ..."),
        "DESCRIPTION": _paragraphs(help.ABOUT) + _verbatim(help.FIRST_STEPS),
        "COMMANDS": "".join(groups),
        "SEE ALSO": _line("The guides in /usr/share/doc/appswitch."),
    }
    return _page("appswitch", "give programs their own name, virtual IP and tags", sections)


def _command_page(command: Command) -> str:
    sections = {
        "SYNOPSIS": _line(f"`appswitch {command.name}` {command.usage}"),
        "DESCRIPTION": _paragraphs(f"{command.summary}\n\n{command.details}"),
        "OPTIONS": _list(option_rows(command)),
        "EXAMPLES": _verbatim(help.examples(command)),
        "SEE ALSO": _line("`appswitch`(1)"),
    }
    return _page(f"appswitch-{command.name}", COMMANDS[command.name], sections)


def _page(name: str, summary: str, sections: dict[str, str]) -> str:
    head = f'.TH {name.upper()} 1 "" "AppSwitch {__version__}"\n.nh\n.ad l\n.SH NAME\n{_line(f"{name} - {summary}")}'
    return head + "".join(f".SH {title}\n{text}" for title, text in sections.items())


def _list(rows: list[tuple[str, str]]) -> str:
    return "".join(f".TP\n{_line(f'`{term}`')}{_line(text)}" for term, text in rows)


def _paragraphs(text: str) -> str:
    return "".join(
        _verbatim(parts) if verbatim else ".PP\n" + ".br\n".join(map(_line, parts))
        for verbatim, parts in help.blocks(text)
    )


def _verbatim(lines: Iterable[str]) -> str:
    return f".PP\n.RS 4\n.nf\n{''.join(map(_line, lines))}.fi\n.RE\n"


def _line(text: str) -> str:
    """Escape a line for roff, and set text in backquotes in bold."""
    plain = "".join(_SPECIAL.get(char, char) if char.isascii() else f"\\[u{ord(char):04X}]" for char in text)
    return "\\&" * text.startswith(".") + re.sub(r"\\\(ga(.*?)\\\(ga", r"\\fB\1\\fR", plain) + "\n"
