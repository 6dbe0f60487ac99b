"""The files of other owners that a program's start reads."""

import pytest

from appswitch.launch import ssh_config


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
