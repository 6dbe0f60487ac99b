"""Signals under the ptrace generator, compared with native behaviour."""

from collections.abc import Callable

import pytest

from support.switch import Switch

pytestmark = [pytest.mark.extended, pytest.mark.same_without_core, pytest.mark.starts_first]
PTRACE = ("--generator", "ptrace")


def test_signals_end_only_the_calls_that_they_end_natively(switch: Switch, compare: Callable[..., None]) -> None:
    compare(switch, "traced.py", options=(*PTRACE, "--transport", "unix"))
    compare(switch, "traced.py", options=PTRACE, differing=["connect_with_timeout"])  # it does not wait for room


def test_blocking_connect_and_accept_are_interrupted_as_natively(
    switch: Switch, play: Callable[..., object], play_natively: Callable[..., tuple[object, object]]
) -> None:
    names = ["accept_without_restart", "accept_with_restart", "accept_in_a_thread_that_is_signalled"]
    names += ["accept_stopped_and_continued", "connect_with_restart", "connect_again_after_an_interruption"]
    assert play(switch, "interrupted.py", *names, options=PTRACE) == play_natively("interrupted.py", *names)[0]
