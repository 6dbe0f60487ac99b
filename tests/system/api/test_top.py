"""`appswitch top`, for one look and on a terminal."""

import os
import re
import select
import signal
import termios

import pytest
from rich.console import Console

from appswitch.cli.output.top_screen import TopScreen
from support.modes import MYSELF
from support.program import wait_until
from system.api.shop import Shop


def test_a_single_snapshot_counts_and_sorts(shop: Shop) -> None:
    shop.web("[hear('db', 5432) for _ in range(5)]; kept = call('db', 5433)")
    shop.guest("[outcome('web', 80) for _ in range(2)]")
    shop.db("kept = take(held)")
    web, db, *_ = shop.switch.cli("top", "--seconds", "3600", "--sort", "refusals", "-o", "json")["services"]
    assert (web["name"], web["connects"], web["refusals"]) == ("web", 0, 2)
    assert (db["name"], db["host"], db["connects"], db["open"]) == ("db", "one", 6, 1)
    assert 0 < db["setup_median_us"] <= db["setup_p99_us"]
    lines = shop.switch.cli("top", "--seconds", "1h").splitlines()
    assert [line.split()[0] for line in lines[:3]] == ["SERVICE", "db", "web"]


@pytest.mark.parametrize("code", [0, 128 + signal.SIGINT])
def test_it_redraws_and_leaves_the_terminal_as_it_was(shop: Shop, code: int) -> None:
    ours, theirs = os.openpty()
    termios.tcsetwinsize(theirs, (24, 80))
    before, seen = termios.tcgetattr(theirs), bytearray()

    def wait(pattern: bytes) -> None:
        def look() -> object:
            while select.select([ours], [], [], 0)[0]:
                seen.extend(os.read(ours, 1 << 16))
            return re.search(pattern, seen)

        wait_until(look, lambda: f"{pattern!r} in {seen[-3000:]!r}")

    top = shop.switch.start([shop.command, "top"], "top", MYSELF, {"TERM": "xterm"}, stdin=theirs, stdout=theirs)
    try:
        wait(b"7mCONNECTS/S")
        if code:
            top.send_signal(signal.SIGINT)
        else:
            assert b"guest" not in seen
            shop.guest("late = listen(1234)")
            wait(b"guest")
            os.write(ours, b"\x1b[C")
            wait(b"7mREFUSALS/S")
            os.write(ours, b"q")
        wait(rb"\x1b\[\?1049l")
        assert (top.wait(), top.errors()) == (code, "")
        assert termios.tcgetattr(theirs) == before
    finally:
        top.stop()
        os.close(ours)
        os.close(theirs)


def test_the_screen_scrolls_and_keeps_text_as_text() -> None:
    idle = dict.fromkeys(("connects", "refusals", "refusals_per_s", "open", "setup_median_us", "setup_p99_us"), 0)
    rows = [idle | {"name": f"[b]{n}\x1b", "host": "h" * 70, "connects_per_s": n} for n in range(50)]
    screen, console = TopScreen("connects", 10), Console(width=80, color_system=None)

    def names(*keys: str) -> list[int]:
        for key in keys:
            screen.press(key)
        with console.capture() as capture:
            console.print(screen.draw({"services": rows, "warnings": []}, 7))
        assert len(capture.get().splitlines()) == 7
        return [int(number) for number in re.findall(r"\[b\](\d+)\\x1b", capture.get())]

    assert names() == [49, 48, 47]
    assert names(*"j" * 99) == [2, 1, 0]
    assert names("r", "\x1bOB") == [1, 2, 3]


@pytest.mark.parametrize("states", [{"up": 1}, {"up": 2, "draining": 1}])
def test_the_screen_drops_an_empty_column_to_show_whole_names(states: dict[str, int]) -> None:
    names = [f"fix-login-redirect.store/{part}" for part in ("worker-mail", "worker-sms")]
    idle = dict.fromkeys(("connects", "connects_per_s", "refusals", "refusals_per_s", "open"), 0)
    idle |= {"setup_median_us": 1200, "setup_p99_us": 1300, "host": None, "states": states}
    console = Console(width=80, color_system=None)
    with console.capture() as capture:
        console.print(
            TopScreen("connects", 10).draw({"services": [idle | {"name": n} for n in names], "warnings": []}, 7)
        )
    assert set(names) <= set(capture.get().split())
    assert "HOST" not in capture.get()
    assert ("1/3 draining" in capture.get()) == ("draining" in states)
