"""Marks the tests of guards with `security`, and keeps them in CI."""

from collections.abc import Generator
from pathlib import Path

import pytest

from .tiers import OUTSIDE_CI

#: Every test below a folder with one of these names has the marker `security`.
_SECURITY_FOLDERS = {"security", "hostile", "sandbox", "secure", "policy", "grants"}


@pytest.hookimpl(wrapper=True)
def pytest_pycollect_makeitem() -> Generator[None, object, object]:
    """Fail the collection of a file in which a test of a guard has a marker that CI leaves out."""
    collected = yield
    for item in collected if isinstance(collected, list) else [collected]:
        if not isinstance(item, pytest.Item):
            continue
        if _SECURITY_FOLDERS.intersection(Path(item.nodeid.partition("::")[0]).parts):
            item.add_marker("security")
        for marker in OUTSIDE_CI:
            if item.get_closest_marker("security") and item.get_closest_marker(marker):
                raise pytest.Collector.CollectError(
                    f"{item.name} tests a guard, so CI must run it. Mark it `slow` instead of `{marker}`."
                )
    return collected
