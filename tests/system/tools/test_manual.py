"""The man pages have all that --help says, and groff finds no fault."""

import re
import subprocess
from importlib import import_module

from packages import manual

from appswitch.cli.main import COMMANDS
from appswitch.cli.options import option_rows
from support.needs import need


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
        command, page = import_module(f"appswitch.cli.{name}").COMMAND, shown(pages[f"appswitch-{name}.1"])
        for text in (command.usage, command.summary, command.details, *map("".join, option_rows(command))):
            assert plain(text) in page
