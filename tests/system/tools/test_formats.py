"""The list of stored and wire formats agrees with the source."""

import re
from pathlib import Path

import pytest

from appswitch.util import formats

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[3]
SOURCE = ROOT / "src/appswitch"
_LISTING = formats.__doc__ or ""
_PATH = re.compile(r"[\w/]+\.py")


def test_every_listed_reader_exists() -> None:
    assert [path for path in _PATH.findall(_LISTING) if not (SOURCE / path).is_file()] == []


def test_each_reader_takes_its_version_from_the_list() -> None:
    versioned = re.findall(r"^    .{25}.*?\b([A-Z_]{4,}) +(.*)$", _LISTING, re.MULTILINE)
    assert versioned
    for constant, readers in versioned:
        assert any(f"formats.{constant}" in (SOURCE / path).read_text() for path in _PATH.findall(readers)), constant


def test_the_container_runtime_sends_the_listed_version() -> None:
    assert rf"\"version\":{formats.CONTAINER_RUNTIME}}}" in (ROOT / "native/container/runc.c").read_text()
