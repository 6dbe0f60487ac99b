"""What the other side said before it closed is read, also by programs that SIGPIPE kills."""

from collections.abc import Callable

import pytest

from support import modes
from support.switch import Switch

KILLED = "ended by -13"


@pytest.mark.parametrize("mode", modes.possible()[:1], ids=str, indirect=True)
def test_data_sent_before_a_close_is_read_as_natively(
    switch: Switch, compare: Callable[..., None], play: Callable[..., dict[str, object]]
) -> None:
    compare(switch, "last_words.py")
    seen = play(switch, "last_words.py", options=("--transport", "unix"))
    assert list(seen.values())[:2] == [KILLED, KILLED]  # who asks for it has it
