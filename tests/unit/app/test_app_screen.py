"""What the log and the report of a failure keep of a part's terminal output, and the colours of `app ps`."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from appswitch.app import logs
from appswitch.app.output import color_states
from appswitch.app.runner.screen import MAX_LINE, Screen
from appswitch.cli.output.formatting import table

#: A second without output.
PAUSE = None
VITE_CLEARS = "\n" * 39 + "\x1b[1;1H\x1b[0J"
NPM_ERASES = "\x1b[1G\x1b[0K"
ERASE_TWO_LINES = "\x1b[2K\x1b[1A\x1b[2K\x1b[1A\x1b[2K\x1b[G"


def run(pieces, size=1 << 20):
    """The log and the last lines of a process whose output is read in chunks of this size."""
    screen, lines = Screen(), []
    for piece in (*pieces, PAUSE):
        if piece is PAUSE:
            lines += screen.flush()
            continue
        data = piece.encode() if isinstance(piece, str) else piece
        for start in range(0, len(data), size):
            lines += screen.feed(data[start : start + size])
    return lines, list(screen.last_lines())


CASES = {
    "plain": (
        ["a\r\n\r\n\n\x1b[31mb\x1b[0m\n|\n-\n⠓⠊\na\na"],
        ["a", "", "", "\x1b[31mb\x1b[0m", "|", "-", "⠓⠊", "a", "a"],
    ),
    "vite": (
        ["\n> vite\n\n", VITE_CLEARS, "\nready\n", VITE_CLEARS, "hmr update\n"],
        ["> vite", "ready", "hmr update"],
    ),
    "vite on a busy machine": (["a\n", "\n" * 39, PAUSE, "\x1b[1;1H\x1b[0J\nb\n"], ["a", "b"]),
    "the same error again": (["error\n", PAUSE, VITE_CLEARS, "error\n"], ["error", "error"]),
    "clear": (["a\n\n\x1b[H\x1b[2J\x1b[3J\nb\n\n\x1bc\nc\x1b[2Jd\n"], ["a", "b", "c", "d"]),
    "newlines alone": (["a" + "\n" * 100 + "b\n"], ["a", "b"]),
    "npm": (["⠙", PAUSE, NPM_ERASES, "⠹", PAUSE, NPM_ERASES, "\nadded 15\n⠼", PAUSE, NPM_ERASES], ["added 15"]),
    "npm's other spinner": (["\\", PAUSE, NPM_ERASES, "|", NPM_ERASES, "added 15\n/"], ["added 15"]),
    "a child writes after a spinner": (["⠙", "error\n", NPM_ERASES, "⠹\n"], ["error"]),
    "backspaces": (["wait -\b\\\b|\b/\bdone\n"], ["wait done"]),
    "a progress bar": (["10%\r", "20%\r", "100%\r\n"], ["100%"]),
    "a slow spinner": (["\r⠙ Building", PAUSE, "\r⠹ Building", PAUSE, "\r\x1b[KBuilt\n"], ["Building", "Built"]),
    "an erased spinner": (["a\n⠙ Building\r\x1b[K\nb\n"], ["a", "b"]),
    "a prompt": (["Go on? ", PAUSE, "\nyes\n"], ["Go on? ", "yes"]),
    "two lines": (
        [f"{ERASE_TWO_LINES * (n > 0)}⠙ Building\n{n} of 50\n" for n in range(51)] + ["end\n"],
        ["Building", "0 of 50", "50 of 50", "end"],
    ),
    "a title and a link": (["\x1b]0;title\x07\x1b]8;;http://a\x1b\\a\x1b]8;;\x1b\\\n"], ["a"]),
}


@pytest.mark.parametrize(("pieces", "expected"), CASES.values(), ids=CASES)
def test_the_log_has_the_text_however_it_is_read(pieces, expected):
    assert run(pieces)[0] == run(pieces, 1)[0] == expected


@pytest.mark.parametrize(
    "frame",
    [
        [VITE_CLEARS],
        ["\n\n", PAUSE],
        [VITE_CLEARS, "waiting {number}s\n", PAUSE],
        ["\r⠙ {word}", PAUSE],
        [ERASE_TWO_LINES, "building\n{word}\n"],
    ],
)
def test_no_animation_pushes_an_error_out_of_the_last_lines(frame):
    frames = [piece and piece.format(number=n, word="x" * n) for n in range(1, 100) for piece in frame]
    last_lines = run(["the error\nfirst\nframe\n", *frames, "\ngiving up\n"])[1]
    assert (last_lines[0], last_lines[-1]) == ("the error", "giving up")
    assert len(last_lines) <= 6


@pytest.mark.parametrize("pieces", [["oops⠙"], ["oops", PAUSE, "⠙"], ["oops⠙", PAUSE]])
def test_npms_spinner_does_not_erase_an_error_without_a_newline(pieces):
    assert run([NPM_ERASES, *pieces, NPM_ERASES, "⠹", NPM_ERASES]) == (["oops"], ["oops"])


def test_a_long_line_is_split():
    assert list(map(len, run(["x" * (2 * MAX_LINE + 1)], 1000)[0])) == [MAX_LINE, MAX_LINE, 1]


@given(st.lists(st.sampled_from([*(bytes([byte]) for byte in b"\x1b[]2JmAHK\r\n\b\x07\xff"), b"\xc2\x9b", PAUSE])))
def test_output_has_no_control_characters_except_colours(pieces):
    lines, last_lines = run(pieces)
    assert all(logs.COLOR.sub("", line).isprintable() for line in lines + last_lines)


def test_states_are_coloured_and_stay_aligned():
    rows = [["ready", "ready", (), ""], ["db", "failed", ("a", "b"), "it was not ready after a long time"]]
    plain = table(["PART", "STATE", "LINKS", "DETAIL"], rows, 40)
    colored = color_states(plain)
    assert logs.COLOR.sub("", colored) == plain
    assert colored.split("\n")[1:] == [
        "ready  \x1b[32mready\x1b[0m   -      -",
        "db     \x1b[31mfailed\x1b[0m  a,b    it was not ready",
        "                      after a long time",
    ]


def test_a_narrow_table_keeps_the_column_that_tells_rows_apart():
    rows = [["shop/db", "100.64.0.1", bound] for bound in ("0.0.0.0", "::")]
    assert table(["NAME", "VIP", "BOUND"], rows, 20, "BOUND VIP").split()[:2] == ["NAME", "BOUND"]


LINES = st.lists(
    st.sampled_from(["", "", " ", "a", "b 1", "é\t✓", "\x1b[31m", "\x1b[1mc\x1b[0m ", "⠙ d", "e\rf", "\x9b"])
)


@given(LINES, st.sampled_from(["", "x", "a\nb 1\n\x1b[2A", VITE_CLEARS]), st.sampled_from(["\n", "\r\n"]))
def test_lines_that_are_read_together_are_logged_like_single_ones(lines, before, newline):
    pieces = [line + newline for line in [*lines, "end"]]
    assert run([before, "".join(pieces)]) == run([before, *pieces])


def draw(*rows):
    return "".join(f"\x1b[{number};1H\x1b[7m{row}\x1b[0m\x1b[K" for number, row in enumerate(rows, 1))


FULL_SCREENS = {
    "panes": (
        [draw("┌─ Tasks ─┐", "│ web │ one", "│ api │ two", "└─────────┘")],
        ["Tasks", "web", "api", "one", "two"],
    ),
    "single cells": (["\x1b[2;7Hworld\x1b[2;1Hhe\x1b[1Cl\x1b[3Gl\x1b[5Go"], ["hello world"]),
    "wide characters": (["日本\x1b[1;5H語"], ["日本語"]),
    "scrolling": ([draw("a", "b"), PAUSE, draw("b", "c"), PAUSE, "\x1b[1;2r\x1b[2;1H\nd"], ["a", "b", "c", "d"]),
    "a repeated line": ([draw("GET /"), PAUSE, draw("GET /", "GET /")], ["GET /", "GET /"]),
    "a clock": ([piece for n in range(9) for piece in (draw(f"⠙ up {n}s"), PAUSE)], ["⠙ up 0s"]),
    "a redraw": ([draw("a"), PAUSE, "\x1b[2J", PAUSE, draw("a")], ["a"]),
    "curses' lines": (["\x1b(0lqqk\r\nx\x1b(Bok\x1b(0x\x1b(B"], ["ok"]),
}


@pytest.mark.parametrize(("pieces", "expected"), FULL_SCREENS.values(), ids=FULL_SCREENS)
def test_the_log_has_what_is_new_on_a_full_screen(pieces, expected):
    pieces = ["before\n\x1b[?1049h", *pieces, "\x1b[?1049lafter\n"]
    assert run(pieces)[0] == run(pieces, 1)[0] == ["before", *expected, "after"]


COMMANDS = st.builds(
    "\x1b[{};{}{}".format, *[st.sampled_from([0, 1, 3, 120, 99999])] * 2, st.sampled_from("HABCDGdKJXP@STMLbr")
)


@given(
    st.lists(
        COMMANDS | st.sampled_from(["x" * 120, "日", "\u0301", "\n", "\b", "\t", "\x1bM", "\x1b7", "\x1b8", PAUSE])
    )
)
def test_any_drawing_gives_printable_lines(pieces):
    assert all(line.isprintable() for line in run(["\x1b[?1049h", *pieces])[0])
