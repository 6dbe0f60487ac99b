"""The same scenes natively and under the switch: a program must see the same."""

import os
from collections.abc import Callable

import pytest

from support.program import wait_until
from support.switch import Switch
from system.differential.known import SCENES

FILES = (
    "listeners.py",
    "connecting.py",
    "registered.py",
    "interrupted.py",
    "settings.py",
    "streams.py",
    "inherited.py",
)


@pytest.mark.extended
@pytest.mark.parametrize(
    "file", [pytest.param(file, marks=pytest.mark.slow if file == "interrupted.py" else []) for file in FILES]
)
def test_scenes_are_as_natively(switch: Switch, compare: Callable[..., None], file: str) -> None:
    def descriptors() -> int:
        return sum(len(os.listdir(f"/proc/{pid}/fd")) for pid in switch.processes())

    switch.check(["true"], status=0)
    before = descriptors()
    compare(switch, file, options=("--transport", "unix"))
    assert counters(switch)["accepted"] > 0
    # What the scenes left half done, by signals above all, must not stay with the switch.
    wait_until(lambda: descriptors() <= before + FOR_GOOD, lambda: f"{before} descriptors, not {descriptors()}")


FOR_GOOD = 16
"""Descriptors that the workers may open at need and keep: the sockets they ask the kernel with."""


@pytest.mark.slow
def test_scenes_over_tcp_are_as_natively(switch: Switch, compare: Callable[..., None]) -> None:
    for file in FILES:
        compare(switch, file)
    assert counters(switch)["tcp"] > 0
    assert counters(switch)["unix"] == 0


@pytest.mark.slow
@pytest.mark.parametrize("transport", ["tcp", "unix"])
def test_interrupted_connects_at_a_full_queue_end_as_natively_under_a_signal_tracer(switch, compare, transport):
    names = ["connect_with_restart", "connect_with_restart_under_storm", "connect_again_after_an_interruption"]
    names += ["connect_again_while_others_hold_the_socket", "connect_again_while_others_close_the_socket"]
    names += ["connect_without_restart_amid_ignored_signals"]
    compare(switch, "interrupted.py", *names, options=("--transport", transport, "--restart-calls", "always"))


def counters(switch: Switch) -> dict[str, int]:
    found: dict[str, int] = switch.cli("status", "-o", "json")["counters"]
    return found


DIFFERENCES = {
    "peer_has_closed": ["IN|OUT|HUP|RDHUP", "EPIPE"],
    "peer_reads_no_more": "EPIPE",
    "reset_asked_for_before_a_read": "",
    "connect_waiting_for_a_listener_that_closes": "Connection reset by peer",
    "listener_read_and_written": ["EINVAL", "ENOTCONN"],
    "bytes_that_are_left": ["ENOPROTOOPT", []],
    "accept_with_timeout_and_restart": "fd",
    "other_calls_are_interrupted": True,
}
"""What each scene of a known difference sees. If you fix one, move its scene to one of `FILES`."""


@pytest.mark.extended
def test_known_differences_are_those_and_no_others(
    switch: Switch, native: Callable[..., dict[str, object]], play: Callable[..., dict[str, object]]
) -> None:
    assert DIFFERENCES.keys() == SCENES
    expected = native("differences.py")
    assert [name for name in expected if expected[name] == DIFFERENCES[name]] == []
    assert play(switch, "differences.py", options=("--transport", "unix")) == DIFFERENCES
