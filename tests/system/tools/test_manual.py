"""The man pages have all that --help says, and groff finds no fault."""

import re
import subprocess

import pytest
from packages import manual

from appswitch.cli.main import COMMANDS
from appswitch.cli.parsing import help
from support.needs import need

pytestmark = pytest.mark.slow


def plain(text: str) -> str:
    return re.sub(r"[\s`]", "", text)


def shown(page: str) -> str:
    done = subprocess.run(
        [need("groff"), "-man", "-Tutf8", "-P-cbou"], input=page, capture_output=True, encoding="utf-8"
    )
    assert (done.returncode, done.stderr) == (0, "")
    return plain(done.stdout)


def test_the_pages_say_what_the_help_says() -> None:
    pages = manual.pages()
    overview = shown(pages["appswitch.1"])
    for name, what in COMMANDS.items():
        assert plain(f"appswitch-{name}(1) {what}") in overview
    for command in help.topics(COMMANDS):
        page = shown(pages[f"appswitch-{command.name.replace(' ', '-')}.1"])
        options = ["".join(row) for rows in help.option_sections(command).values() for row in rows]
        subcommands = [f"{command.name}-{name}(1) {each.brief}" for name, each in command.subcommands.items()]
        for text in (command.usage, command.summary, command.details, *options, *subcommands):
            assert plain(text) in page
