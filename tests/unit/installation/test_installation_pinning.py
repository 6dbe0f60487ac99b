"""Recognizing a Python that has its own shared libraries, which an upgrade may delete."""

from pathlib import Path

import pytest

from appswitch.util.installation import pinning


@pytest.mark.parametrize(
    ("name", "is_private"),
    [("libssl.so", True), ("libssl.so.3", True), ("libz.so.1", True), ("libpython3.15.so.1.0", False), ("a", False)],
)
def test_any_library_but_pythons_own_counts(tmp_path: Path, name: str, is_private: bool) -> None:
    (tmp_path / name).touch()
    assert pinning.has_private_libraries(tmp_path) == is_private
