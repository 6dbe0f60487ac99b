"""A small application to look at: `web` may call `db`, and `guest` may not."""

import socket
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from http.client import HTTPConnection, HTTPResponse
from pathlib import Path

from appswitch.client import Client
from support.modes import MYSELF, Mode
from support.ports import quiet_ports
from support.program import DEADLINE, Program
from support.released import Command
from support.switch import Switch
from system.service.acting import Actor, start_actor
from system.service.loads import cluster_of_one

OPEN_TO_ALL = Mode("open", MYSELF, MYSELF, ("--socket-mode", "0666"))


def free_port(but: list[str] | None = None) -> int:
    for port in quiet_ports():
        with suppress(OSError), socket.create_server(("127.0.0.1", port)):
            if str(port) not in (but or []):
                return port
    raise AssertionError("no port is free")


def fetch(port: int, path: str, method: str = "GET", **headers: str) -> tuple[HTTPResponse, str]:
    """The answer of a server on loopback, and its body."""
    with closing(HTTPConnection("127.0.0.1", port, timeout=DEADLINE)) as connection:
        connection.request(method, path, headers=headers)
        response = connection.getresponse()
        return response, response.read().decode()


class Shop:
    def __init__(self, command: Command, public: Path, python: str) -> None:
        self._public, self._python = public, python
        self._stack = ExitStack()
        self.switch = self._stack.enter_context(closing(Switch(OPEN_TO_ALL, command)))
        self.command = str(command(MYSELF))
        self.client = Client(self.switch.run_dir, timeout=DEADLINE)

    def open(self) -> None:
        cluster = cluster_of_one()
        self.metrics_port = free_port(but=cluster)
        self.switch.up(*cluster, "--node-name", "one", "--metrics", str(self.metrics_port))
        self.db = self.actor("db", "group=shop", "tier=data")
        self.web = self.actor("web", "group=shop", "tier=front")
        self.guest = self.actor("guest", "group=visitors")
        self.db("greet(listen(5432), 'db'); held = listen(5433)")
        self.web("greet(listen(80), 'web')")
        self.guest("None")

    def actor(self, name: str | None, *tags: str) -> Actor:
        return self._stack.enter_context(closing(start_actor(self.switch, self._public, self._python, name, tags=tags)))

    @contextmanager
    def ui(self, **env: str) -> Iterator[tuple[Program, str]]:
        """`appswitch ui` and its link."""
        program = self.switch.start([self.command, "ui"], "ui", MYSELF, env)
        try:
            yield program, program.wait_output(r"(http://\S+)\n")[1]
        finally:
            program.stop()

    def close(self) -> None:
        self._stack.close()
