"""What `make check WHAT=kernels` runs: the scenes of trapped calls.

They share one switch, because a start takes long in an emulator.
"""

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from appswitch.linux.bpf.epoll_reader import loading
from support import modes
from support.switch import Switch

DATAGRAM = """
import socket
server, client = (socket.socket(type=socket.SOCK_DGRAM) for _ in range(2))
server.bind(("", 7))
client.sendto(b"hello", ("me", 7))
print(server.recv(9).decode())
"""


@pytest.fixture(scope="module")
def shared(appswitch_command: Callable[[modes.Person], Path]) -> Iterator[Switch]:
    """Root's, for an ordinary user's programs. With these kernels' net.core.wmem_max, a user's own takes TCP alone."""
    switch = Switch(modes.MODES[2], appswitch_command)
    try:
        switch.up()
        assert switch.ask("status")["core"]["compiled"]
        yield switch
    finally:
        switch.close()


def test_the_epoll_reader_is_in_use(shared: Switch) -> None:
    """All these kernels have BTF. A user's own switch, below, runs without the reader."""
    assert shared.ask("status")["epoll_reader"] == {"in_use": True, "reason": None}


@pytest.mark.parametrize("name", ["registered", "listeners", "connecting", "settings", "streams"])
def test_scenes(shared: Switch, compare: Callable[..., None], name: str) -> None:
    compare(shared, f"{name}.py", options=("--transport", "unix"))


def test_scenes_over_tcp(shared: Switch, compare: Callable[..., None]) -> None:
    compare(shared, "streams.py", options=("--transport", "tcp"))


@pytest.mark.parametrize("mode", [modes.MODES[1]], ids=str, indirect=True)
def test_a_users_first_run_with_a_name_and_a_datagram(new_switch: Callable[..., Switch], python: str) -> None:
    switch = new_switch()
    assert switch.check([python, "-c", DATAGRAM], name="me", status=0, timeout=300).stdout == "hello\n"
    assert switch.ask("status")["epoll_reader"] == {"in_use": False, "reason": loading.NEEDS_ROOT}
