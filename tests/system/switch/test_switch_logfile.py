"""The switch's log: repeated lines are summed up, and the file has a largest size (logfile.py)."""

import contextlib
import logging
import multiprocessing
import os
import re
import socket
from pathlib import Path

import pytest

from appswitch.switch import logfile
from appswitch.switch.logfile import LINES_PER_WINDOW, WINDOW, RepeatLimiter
from support import modes
from support.switch import Switch


def admitted(repeats: RepeatLimiter, count: int, now: float) -> list[str]:
    """What is written of so many equal lines."""
    written = []
    for _ in range(count):
        wanted, sums = repeats.admit("kind", "a line", now)
        written += [*sums, *(["a line"] if wanted else [])]
    return written


def test_repeated_lines_are_written_at_first_and_then_summarized() -> None:
    repeats = RepeatLimiter()
    told = admitted(repeats, 1500, 1.0)
    sums = [f"… {count} more like this in 1 s: a line" for count in (50 - LINES_PER_WINDOW, 50, 100, 300, 500)]
    assert told == ["a line"] * LINES_PER_WINDOW + sums
    # The rest is told with the next line of any kind, when the window has passed.
    assert repeats.admit("other", "another", 1.0 + WINDOW - 1) == (True, [])
    assert repeats.admit("other", "another", 1.0 + WINDOW) == (True, ["… 500 more like this in 60 s: a line"])
    assert admitted(repeats, 2, 200.0) == ["a line"] * 2


def test_endless_repeats_give_one_line_and_a_summary_per_window() -> None:
    repeats = RepeatLimiter()
    admitted(repeats, LINES_PER_WINDOW + 20, 0.0)
    for window in range(1, 4):
        told = admitted(repeats, 40, window * WINDOW)
        assert told == [f"… {20 if window == 1 else 39} more like this in 60 s: a line", "a line"]
    assert admitted(repeats, LINES_PER_WINDOW, 5 * WINDOW)[1:] == ["a line"]  # one window without: not yet
    assert admitted(repeats, LINES_PER_WINDOW, 9 * WINDOW)[1:] == ["a line"]


def test_infrequent_lines_are_all_written() -> None:
    repeats = RepeatLimiter()
    assert [repeats.admit("kind", "a line", 10.0 * moment) for moment in range(500)] == [(True, [])] * 500


def write_much(path: str, number: int, lines: int) -> None:
    """As a process of the switch: its standard error is the log."""
    fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
    os.dup2(fd, 2)
    os.close(fd)
    log = logging.Logger("writer")
    log.addHandler(logfile.LogHandler(path))
    for count in range(lines):
        log.info(f"line {count} of {number} {'x' * 200}")  # each a kind of its own


def test_several_writers_lose_no_line_when_the_file_is_rotated(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each of three writes what is half a file: one finds it full."""
    monkeypatch.setattr(logfile, "MAX_SIZE", limit := 200_000)
    path, lines = tmp_path / "switch.log", limit // 2 // 270
    context = multiprocessing.get_context("fork")
    writers = [context.Process(target=write_much, args=(str(path), number, lines)) for number in range(3)]
    for writer in writers:
        writer.start()
    for writer in writers:
        writer.join()
    assert sorted(os.listdir(tmp_path)) == ["switch.log", "switch.log.old"]
    text = (tmp_path / "switch.log.old").read_text() + path.read_text()
    found = re.findall(r"^.{23} INFO writer\[\d+\]: line (\d+) of (\d+) x{200}$", text, re.MULTILINE)
    assert sorted((int(number), int(count)) for count, number in found) == [
        (number, count) for number in range(3) for count in range(lines)
    ]
    assert (tmp_path / "switch.log.old").stat().st_size >= limit


@pytest.mark.parametrize("mode", modes.possible()[:1], ids=str, indirect=True)
@pytest.mark.security
def test_strangers_do_not_fill_the_log_which_outlives_the_switch(switch: Switch, python: str) -> None:
    server = "import socket, time; s = socket.create_server(('', 80)); print('ready', flush=True); time.sleep(60)"
    program = switch.run([python, "-c", server], name="web")
    program.wait_output("ready")
    [row] = switch.services("web")
    call_often(row["address"], 1000)
    status = switch.cli("status", "-o", "json")
    assert status["strangers"] == 1000
    log = Path(status["log"])
    assert log == switch.run_dir / "switch.log"
    assert str(log) in switch.cli("status")
    told = [line for line in log.read_text().splitlines() if "carries no identity" in line]
    sums = [int(match[1].replace(",", "")) for line in told if (match := re.search(r"… ([\d,]+) more like this", line))]
    assert sum(sums) + len(told) - len(sums) == 1000
    assert len(told) == LINES_PER_WINDOW + 5
    program.stop()
    switch.control("down", "--force", status=0)
    kept = Path(f"{switch.run_dir}.log")
    assert kept.read_text().count("carries no identity") == len(told)
    assert "the switch is down" in kept.read_text()
    assert str(kept) in switch.control("status", status=1).stderr


def call_often(address: str, count: int) -> None:
    """As a port scan would: connect, and be closed."""
    host, port = address.rsplit(":", 1)
    for _ in range(count):
        with contextlib.suppress(ConnectionResetError), socket.create_connection((host, int(port)), 60) as stranger:
            stranger.recv(1)
