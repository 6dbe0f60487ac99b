"""Asks a Firefox that was started with MOZ_MARIONETTE=1 to restart, as its updater does."""

import json

PORT = 2828


def restart(sock):
    with sock, sock.makefile("rb") as stream:
        _receive(stream)
        for command in (["WebDriver:NewSession", {}], ["Marionette:Quit", {"flags": ["eAttemptQuit", "eRestart"]}]):
            data = json.dumps([0, 1, *command]).encode()
            sock.sendall(b"%d:%s" % (len(data), data))
            _, _, error, _ = _receive(stream)
            assert error is None


def _receive(stream):
    size = b""
    while (byte := stream.read(1)) not in (b":", b""):
        size += byte
    return json.loads(stream.read(int(size)))
