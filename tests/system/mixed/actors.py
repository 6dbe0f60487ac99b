"""The test's side of src/actor.py."""

import json
import os
import select
from pathlib import Path
from typing import Any

from support.program import DEADLINE

_SOURCE = Path(__file__).with_name("src") / "actor.py"


class Actor:
    """The FIFOs of one actor. The caller starts `argv`, and the actor exits when they are closed."""

    def __init__(self, python: str, folder: Path, id_: str, address: str, port: int) -> None:
        self.id = id_
        self.argv = [python, "-IS", str(_SOURCE), str(folder), id_, address, str(port)]
        self.unhealthy_file = folder / f"{id_}.unhealthy"
        self.pid = 0
        self._requests = _open_fifo(folder / f"{id_}.requests")
        self._replies = _open_fifo(folder / f"{id_}.replies")

    def has_started(self, timeout: float = 0) -> bool:
        """Return whether it has begun to listen, which makes `pid` known."""
        if not self.pid and self._has_reply(timeout):
            self.pid = self.receive()
        return bool(self.pid)

    def send(self, method: str, *arguments: object) -> None:
        os.write(self._requests, json.dumps([method, *arguments]).encode() + b"\n")

    def receive(self) -> Any:
        line = b""
        while not line.endswith(b"\n"):
            assert self._has_reply(DEADLINE), f"the program {self.id} has exited or hangs"
            line += os.read(self._replies, 1 << 16)
        return json.loads(line)

    def call(self, method: str, *arguments: object) -> Any:
        self.send(method, *arguments)
        return self.receive()

    def close(self) -> None:
        os.close(self._requests)
        os.close(self._replies)

    def _has_reply(self, timeout: float) -> bool:
        poll = select.poll()
        poll.register(self._replies, select.POLLIN)
        return bool(poll.poll(1000 * timeout))


def _open_fifo(path: Path) -> int:
    os.mkfifo(path)
    return os.open(path, os.O_RDWR)  # which does not wait for the other side (fifo(7))
