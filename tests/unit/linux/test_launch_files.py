"""The files of other owners that a program's start reads or rewrites."""

import os

import pytest

from appswitch.launch import host_files, ssh_config


def test_a_programs_link_to_another_users_file_is_not_opened_for_writing(tmp_path):
    (target := tmp_path / "precious").touch()
    (link := tmp_path / "hosts").symlink_to(target)
    os.close(host_files._open_own(str(link), os.geteuid()))
    with pytest.raises(PermissionError, match="not the program's own file"):
        host_files._open_own(str(link), os.geteuid() + 1)


@pytest.mark.parametrize(
    ("line", "patterns"),
    [
        (rb"Include a\ b c\*", ["a b", r"c\*"]),
        (b"""include="a b" 'c"d'\r""", ["a b", 'c"d']),
        (b"Include a#b '#c' # d", ["a#b", "#c"]),
    ],
)
def test_ssh_includes_may_have_escapes_quotes_and_comments(line, patterns):
    assert list(ssh_config.included(line)) == patterns
