"""A copy's Docker socket, which its runner holds, and the refusal of its clients while no proxy can serve them."""

import json
import os
import socket
from contextlib import suppress
from functools import partial
from pathlib import Path

from appswitch.linux.events.event_loop import EventLoop
from appswitch.linux.sockets import unix_paths

_BACKLOG = 4096


def listen(path: str) -> socket.socket:
    """Create the socket, which only its user can open. Raises OSError."""
    os.makedirs(os.path.dirname(path), 0o700, exist_ok=True)
    with suppress(FileNotFoundError):
        if os.path.isdir(path):  # the engine has started a container that mounts the socket, while that was missing
            os.rmdir(path)
        os.unlink(path)
    with socket.socket(socket.AF_UNIX) as listener, unix_paths.short_address(Path(path)) as address:
        listener.bind(address)
        os.chmod(path, 0o600)  # nobody can connect before the next call
        listener.listen(_BACKLOG)
        listener.setblocking(False)
        return socket.socket(fileno=listener.detach())


def refuse_waiting(loop: EventLoop, listener: socket.socket, reason: str) -> None:
    """Answer each waiting client with an error, as the engine would send it."""
    listener.setblocking(False)
    with suppress(OSError):
        while True:
            client, _ = listener.accept()
            loop.on_readable(client.fileno(), partial(_answer, loop, client, [reason]))


def _answer(loop: EventLoop, client: socket.socket, unsent: list[str]) -> None:
    """Reply once the request has begun, and discard the rest, because closing earlier would reset the connection."""
    with suppress(OSError):
        if request := client.recv(1 << 16, socket.MSG_DONTWAIT):
            if unsent:
                body = json.dumps({"message": f"appswitch: {unsent.pop()}"}).encode()
                head = b"HTTP/1.1 502 Bad Gateway\r\nContent-Type: application/json\r\nConnection: close\r\n"
                head += b"Content-Length: %d\r\n\r\n" % len(body)
                client.send(head if request.startswith(b"HEAD ") else head + body, socket.MSG_DONTWAIT)
                client.shutdown(socket.SHUT_WR)
            return
    loop.forget(client.fileno())
    client.close()
