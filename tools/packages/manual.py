"""Man pages, man(7), from the texts of `--help`."""

import re
import textwrap
from importlib import import_module
from itertools import groupby

from appswitch import __version__
from appswitch.cli.main import COMMANDS, overview
from appswitch.cli.options import Command, option_rows

_SPECIAL = {"\\": r"\e", "-": r"\-", "'": r"\(aq", "`": r"\(ga", "~": r"\(ti", "^": r"\(ha"}


def pages() -> dict[str, str]:
    """By their files' names."""
    commands = {name: import_module(f"appswitch.cli.{name}").COMMAND for name in COMMANDS}
    return {"appswitch.1": _overview()} | {f"appswitch-{name}.1": _of(command) for name, command in commands.items()}


def _overview() -> str:
    usage, about = overview().partition("\nCommands:")[0].split("\n", 1)
    sections = {
        "SYNOPSIS": _line(usage.removeprefix("Usage: ")),
        "DESCRIPTION": _paragraphs(about),
        "COMMANDS": _list([(f"appswitch-{name}(1)", what) for name, what in COMMANDS.items()]),
        "SEE ALSO": _line("The guides in /usr/share/doc/appswitch."),
    }
    return _page("appswitch", "give programs an identity of their own", sections)


def _of(command: Command) -> str:
    sections = {
        "SYNOPSIS": _line(f"`appswitch {command.name}` {command.usage}"),
        "DESCRIPTION": _paragraphs(f"{command.summary}\n\n{command.details}"),
        "OPTIONS": _list(option_rows(command)),
        "SEE ALSO": _line("`appswitch`(1)"),
    }
    return _page(f"appswitch-{command.name}", COMMANDS[command.name], sections)


def _page(name: str, what: str, sections: dict[str, str]) -> str:
    head = f'.TH {name.upper()} 1 "" "AppSwitch {__version__}"\n.nh\n.ad l\n.SH NAME\n{_line(f"{name} - {what}")}'
    return head + "".join(f".SH {title}\n{text}" for title, text in sections.items())


def _list(rows: list[tuple[str, str]]) -> str:
    return "".join(f".TP\n{_line(f'`{term}`')}{_line(text)}" for term, text in rows)


def _paragraphs(text: str) -> str:
    """Indented lines stay as they are. A sentence that ends a line ends it here, too."""
    found = ""
    for paragraph in text.split("\n\n"):
        for indented, lines in groupby(filter(None, paragraph.splitlines()), lambda line: line.startswith(" ")):
            if indented:
                example = "".join(map(_line, textwrap.dedent("\n".join(lines)).splitlines()))
                found += f".PP\n.RS 4\n.nf\n{example}.fi\n.RE\n"
            else:
                parts = re.split(r"(?<=\.)\n", "\n".join(lines))
                found += ".PP\n" + ".br\n".join(_line(part.replace("\n", " ")) for part in parts)
    return found


def _line(text: str) -> str:
    """Text that roff does not obey; what stands in backquotes is bold."""
    plain = "".join(_SPECIAL.get(char, char) if char.isascii() else f"\\[u{ord(char):04X}]" for char in text)
    return "\\&" * text.startswith(".") + re.sub(r"\\\(ga(.*?)\\\(ga", r"\\fB\1\\fR", plain) + "\n"
