"""Stored files reach the disk in the right order, and a failed write changes nothing."""

import errno
import os
from pathlib import Path

import pytest

from appswitch.linux import storage


def test_data_is_synced_before_the_rename_and_directories_after_each_change(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path, synced = tmp_path / "a/b/file", []

    def fsync(fd: int) -> None:
        target = Path(f"/proc/self/fd/{fd}").resolve()
        content = os.listdir(target) if target.is_dir() else target.read_bytes()
        synced.append((str(target.relative_to(tmp_path)), content))

    monkeypatch.setattr(os, "fsync", fsync)
    storage.write_atomically(str(path), b"data")
    assert (path.stat().st_mode & 0o777, path.parent.stat().st_mode & 0o777) == (0o600, 0o700)
    assert [storage.remove_durably(str(path)) for _ in range(2)] == [True, False]
    assert synced == [(".", ["a"]), ("a", ["b"]), ("a/b/file.new", b"data"), ("a/b", ["file"]), ("a/b", [])]


def test_a_failed_write_replaces_no_file_and_leaves_none(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def fsync(fd: int) -> None:
        if "second" in os.readlink(f"/proc/self/fd/{fd}"):
            raise OSError(errno.ENOSPC, "full")

    (tmp_path / "first").write_text("old")
    monkeypatch.setattr(os, "fsync", fsync)
    with pytest.raises(OSError, match="full"):
        storage.write_all([storage.File(str(tmp_path / name), b"new", 0o600) for name in ("first", "second")])
    assert {path.name: path.read_text() for path in tmp_path.iterdir()} == {"first": "old"}


def test_a_leftover_temporary_file_is_replaced_and_not_followed(tmp_path: Path) -> None:
    (tmp_path / "file.new").symlink_to("other")
    storage.write_atomically(str(tmp_path / "file"), b"data")
    assert {path.name: path.read_text() for path in tmp_path.iterdir()} == {"file": "data"}
