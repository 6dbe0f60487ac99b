"""Generates man pages, in man(7) format, from the `--help` texts."""

import re
from collections.abc import Iterable

from appswitch import __version__
from appswitch.cli.main import COMMANDS
from appswitch.cli.parsing import help
from appswitch.cli.parsing.options import Command

_SPECIAL = {"\\": r"\e", "-": r"\-", "'": r"\(aq", "`": r"\(ga", "~": r"\(ti", "^": r"\(ha"}


def pages() -> dict[str, str]:
    """Return the text of each man page, by file name."""
    commands = {f"{_page_name(command)}.1": _command_page(command) for command in help.topics(COMMANDS)}
    return {"appswitch.1": _overview()} | commands


def _page_name(command: Command) -> str:
    return f"appswitch {command.name}".replace(" ", "-")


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
    subcommands = [(f"{_page_name(each)}(1)", each.brief) for each in command.subcommands.values()]
    parent = f"appswitch {command.name}".rpartition(" ")[0].replace(" ", "-")
    sections = {
        "SYNOPSIS": _line(f"`appswitch {command.name}` {command.usage}"),
        "DESCRIPTION": _paragraphs(f"{command.summary}\n\n{command.details}"),
        **({"COMMANDS": _list(subcommands)} if subcommands else {}),
        **{title.upper(): _list(rows) for title, rows in help.option_sections(command).items()},
        "EXAMPLES": _verbatim(help.examples(command)),
        "SEE ALSO": _line(f"`{parent}`(1)"),
    }
    return _page(_page_name(command), command.brief or COMMANDS[command.name], sections)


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
