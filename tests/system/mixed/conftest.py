"""Mixes features and failures on three hosts, and compares what happens with a model of the manual.

drawing.py draws a history of the operations in changes.py and failures.py, and history.py plays it on cluster.py.
checks.py and listings.py compare the results with model.py and expectations.py.
"""

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from support.modes import Person
from system.kernel.using import need_hooks
from system.mixed.cluster import Cluster
from system.secure.using import need_wireguard


@pytest.fixture
def cluster(appswitch_command: Callable[[Person], Path], python: str, tmp_path: Path) -> Iterator[Cluster]:
    """Three hosts whose switches are not up yet."""
    need_hooks()
    need_wireguard()
    with ExitStack() as cleanup:
        yield Cluster(appswitch_command, python, tmp_path, cleanup)
