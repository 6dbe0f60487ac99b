"""The README's animated picture shows a real run of its first example. `make generate WHAT=pictures` renews it."""

import os
import re
from collections.abc import Callable
from pathlib import Path
from xml.etree import ElementTree

import pytest
import terminal_picture

from external.programs.pages import ROOT, as_readers, commands, follow

__all__ = ["follow"]

pytestmark = [as_readers, pytest.mark.slow]

PICTURE = ROOT / "docs/images/first-example.svg"


def screen(picture: str) -> list[str]:
    """Return a picture's lines without their numbers, which vary between runs."""
    texts = ElementTree.fromstring(picture).iterfind("{*}text")
    return [re.sub(r"\d+", "0", text.text or "") for text in texts]


@pytest.mark.extended
def test_the_picture_shows_what_the_first_example_prints(follow: Callable[[list[str]], list[str]]) -> None:
    introduction = (ROOT / "README.md").read_text().partition("\n## ")[0]
    example = [line.partition("#")[0].strip() for line in commands(introduction)]
    shown = ["echo 'Hello from web' > index.html", *example]
    # The server's own output is left out, because it would arrive between the others' at any moment.
    lines = [re.sub(r" &$", " >/dev/null &", line) for line in shown]
    *outputs, _ = follow([*lines, "wait; appswitch down"])
    picture = terminal_picture.draw(list(zip(shown, outputs, strict=True)))
    assert "Hello from web" in screen(picture)
    if folder := os.environ.get("PICTURES"):
        (Path(folder) / PICTURE.name).write_text(picture)
    assert screen(PICTURE.read_text()) == screen(picture), "run `make generate WHAT=pictures`"
