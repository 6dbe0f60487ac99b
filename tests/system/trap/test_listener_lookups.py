"""A call on a listener does not search other workers' files of ends: gunicorn makes one for each request."""

import re
from collections.abc import Callable
from pathlib import Path

import pytest

from appswitch.table.connections.ends import INITIAL_SIZE
from support import modes
from support.switch import Switch

SERVER = """
import socket
listener = socket.create_server(("", 80))
for _ in range(100):
    listener.getsockname()
    listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
"""


def bytes_read(pids: list[int]) -> int:
    return sum(int(re.findall(r"rchar: (\d+)", Path(f"/proc/{pid}/io").read_text())[0]) for pid in pids)


@pytest.mark.parametrize("mode", modes.possible()[:1], ids=str)
def test_calls_on_a_listener_read_no_file_of_ends(new_switch: Callable[..., Switch], python: str) -> None:
    switch = new_switch()
    switch.up("--workers", "2")
    workers = [row["pid"] for row in switch.ask("status")["processes"] if row["role"].startswith("worker")]
    assert len(workers) == 2
    before = bytes_read(workers)
    switch.check([python, "-c", SERVER], name="web", status=0)
    assert (bytes_read(workers) - before) // INITIAL_SIZE < 10  # a worker that is still starting reads a little
