"""What passes between a start command's terminal and the user's, and which output counts as a question."""

import re

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from appswitch.app import escapes
from appswitch.app.runner.typed_input import question

DRAWING = b"\x1b[?1049h\x1b[?25l\x1b[2J\x1b[3;4H\x1b[38;2;1;2;3m\xe2\x94\x82 a\x1b[K\r\n\x1b7\x1b[6n\x1b[>1u\x1b[0m"
FRAGMENTS = [
    b"\x1b",
    b"]",
    b"[",
    b"P",
    b"_",
    b"\\",
    b"52;",
    b"21",
    b"t",
    b"m",
    b"\x07",
    b"\x05",
    b"\xc2",
    b"\x9d",
    b"\n",
]


def confined(pieces):
    sequences, sandbox = escapes.WholeSequences(), escapes.SandboxFilter()
    return b"".join(sandbox.feed(sequences.feed(piece)) for piece in pieces)


def test_a_sandbox_can_draw():
    assert confined([DRAWING]) == confined(bytes([byte]) for byte in DRAWING) == DRAWING


@pytest.mark.security
@given(st.lists(st.lists(st.sampled_from(FRAGMENTS)).map(b"".join)))
@example([b"\xc2", b"\x9d52;"])
@example([b"\x1b\x05]52;\x07"])
@example([b"\x1b]" + b"52;" * 2000, b"\x07"])
def test_a_sandbox_sends_no_string_and_no_request_for_text(pieces):
    assert not re.search(r"\x1b(?!\[[0-9;]*[mP])|[\x05\x80-\x9f]", confined(pieces).decode())


def test_modes_are_repeated_and_undone():
    modes = escapes.TerminalModes()
    modes.feed(b"\x1b[?1049h\x1b[?1000;2004h\x1b[?25l\x1b[>1u\x1b[>3u\x1b[<u\x1b=\x1b[?2004l")
    assert modes.is_full_screen
    assert modes.entering() == b"\x1b[?1049h\x1b[?1000h\x1b[?25l\x1b[>1u\x1b="
    assert modes.leaving() == b"\x1b>\x1b[<u\x1b[?25h\x1b[?1000l\x1b[?1049l\x1b[0m"
    modes.feed(modes.leaving())
    assert not modes.is_full_screen


def test_only_requests_are_kept_from_a_second_terminal():
    link = b"\x1b]8;;http://a\x1b\\"
    assert escapes.without_requests(b"a\x1b[6n\x1b[c\x1b]11;?\x07\x1b[?2026$p\x1b[1m" + link) == b"a\x1b[1m" + link


@pytest.mark.parametrize("key", [b"\x1d", b"\x1b[93;5u", b"\x1b[27;5;93~"])
def test_a_key_is_recognized_in_each_encoding(key):
    assert escapes.key_pattern(escapes.CTRL_BRACKET).fullmatch(key)


@pytest.mark.parametrize(
    ("unfinished", "menu", "expected"),
    [
        ("Ok to proceed? (y) ", [], "Ok to proceed? (y) "),
        ("\x1b[34mEmail: \x1b[0m ", [], "Email:  "),
        ("\x1b[2K\x1b[1G? Use port 8082 instead? (Y/n)", [], "? Use port 8082 instead? (Y/n)"),
        ("", ["◆  Select a framework:", "│  ● Vanilla"], "◆  Select a framework:"),
        ("[=====>    ] ", [], ""),
        ("Compiling...", ["Press ? │ show all commands"], ""),
    ],
)
def test_questions(unfinished, menu, expected):
    assert question(unfinished.encode(), menu) == expected
