"""What `make kernels` runs: the scenes of trapped calls, under one switch, for a start takes long in an emulator."""

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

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
    """An ordinary user's own; the demo has root's."""
    switch = Switch(modes.MODES[1], appswitch_command)
    try:
        switch.up()
        assert switch.ask("status")["core"]["compiled"]
        yield switch
    finally:
        switch.close()


@pytest.mark.parametrize("name", ["registered", "listeners", "connecting", "settings", "streams"])
def test_scenes(shared: Switch, compare: Callable[..., None], name: str) -> None:
    compare(shared, f"{name}.py", env={"SCENE_LIMIT": "300"})


def test_scenes_over_tcp(shared: Switch, compare: Callable[..., None]) -> None:
    compare(shared, "streams.py", options=("--transport", "tcp"))


def test_a_name_and_a_datagram(shared: Switch, python: str) -> None:
    assert shared.check([python, "-c", DATAGRAM], name="me", status=0).stdout == "hello\n"
