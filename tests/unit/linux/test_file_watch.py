"""A file watch reports each way in which a path gets other contents."""

from contextlib import closing
from unittest.mock import Mock

import pytest

from appswitch.linux.events.event_loop import EventLoop
from appswitch.linux.events.file_watch import FileWatch

CHANGES = {
    "written": lambda root: (root / "run/file").write_text("new"),
    "replaced": lambda root: (root / "run/other").replace(root / "run/file"),
    "first link replaced": lambda root: (root / "run/other").replace(root / "first"),
    "second link removed": lambda root: (root / "second").unlink(),
    "folder moved": lambda root: (root / "run").rename(root / "old"),
}


@pytest.mark.parametrize("change", CHANGES)
def test_a_change_is_reported_once(tmp_path, change):
    (tmp_path / "run").mkdir()
    (tmp_path / "run/file").write_text("old")
    (tmp_path / "second").symlink_to("run/file")
    (tmp_path / "first").symlink_to("second")
    (tmp_path / "run/other").write_text("new")
    on_change = Mock()
    with closing(EventLoop()) as loop, closing(FileWatch(loop, on_change)) as watch:
        watch.start(str(tmp_path / "first"))
        CHANGES[change](tmp_path)
        loop.turn(0)
        on_change.assert_called_once()
        assert watch.path is None
