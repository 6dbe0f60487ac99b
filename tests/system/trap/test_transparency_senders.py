"""recvfrom(2) on a connection."""

from collections.abc import Callable

import pytest

from support import modes
from support.switch import Switch


@pytest.mark.parametrize("mode", modes.possible()[:1], ids=str, indirect=True)
def test_recvfrom_on_a_connection_returns_no_address(switch: Switch, compare: Callable[..., None]) -> None:
    compare(switch, "senders.py", options=("--transport", "unix"))
