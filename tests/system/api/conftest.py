"""One switch with a small shop under it, shared by a module's tests."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from support.released import Command
from system.api.shop import Shop
from system.service.sharing import actor_file

__all__ = ["actor_file"]


@pytest.fixture(scope="module")
def shop(appswitch_command: Command, python: str, actor_file: Path) -> Iterator[Shop]:
    with closing(Shop(appswitch_command, actor_file.parent, python)) as made:
        made.open()
        yield made
