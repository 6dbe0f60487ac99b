"""Runs nginx and its clients under one networking approach, and moves nginx between hosts."""

import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import count
from pathlib import Path

from support.hosts import Host
from support.program import Program

from ..harness.procs import Unavailable, brief
from ..host import web
from ..report.approaches import LARGE_MIB, POLL_MS
from . import answers
from .approach import CLIENTS, WEB, Application, Approach, Place

LARGE = "large"
"""The directory whose index is the large file."""
_CONTENT = 'root {root}; sendfile on; location = /who {{ return 200 "{label} $remote_addr"; }}'
_CLIENT = [sys.executable, "-I", "-S", str(Path(__file__).with_name("client.py"))]
_START_SECONDS = 15.0
_ENOUGH_ANSWERS = 5
_numbers = count()


@dataclass(frozen=True)
class Instance:
    """A configured nginx instance and where it will run. It answers /who with `label`."""

    place: Place
    label: str
    argv: Sequence[str]


class Deployment:
    """The service, initially running on the first server, and two prepared client applications."""

    def __init__(self, approach: Approach, root: Path) -> None:
        self.approach, self.bed, self._root = approach, approach.bed, root
        self.clients = [approach.prepare(client, self.bed.client) for client in CLIENTS]
        self.instance = self.prepare(WEB, self.bed.servers[0])
        self.server = self.start(self.instance)
        self.ask(self.instance)

    def prepare(self, service: Application, host: Host) -> Instance:
        label = f"{service.name}{next(_numbers)}"
        folder = host.work / label
        folder.mkdir()
        config, content = folder / "nginx.conf", _CONTENT.format(root=self._root, label=label)
        port = self.approach.port
        config.write_text(
            web.CONFIG.format(
                workers=web.WORKERS, connections=web.MAX_CLIENTS, folder=folder, listen=port, content=content
            )
        )
        place = self.approach.prepare(service, host)
        return Instance(place, label, [*place.prefix, "nginx", "-e", "stderr", "-p", str(folder), "-c", str(config)])

    def start(self, instance: Instance, previous: Place | None = None) -> Program:
        """Start and publish an instance, without waiting for it to listen."""
        program = self.bed.start(instance.place.host, instance.argv)
        self.approach.publish(instance.place, previous)
        return program

    def move(self) -> None:
        """Stop the service, then start it on the other server."""
        old = self.instance.place
        [host] = [host for host in self.bed.servers if host is not old.host]
        self.instance = self.prepare(WEB, host)
        self.bed.stop(old.host, self.server)
        self.server = self.start(self.instance, old)
        self.approach.release(old)

    def run_client(self, argv: Sequence[str]) -> str:
        """Run a command as the first client application, and return its output."""
        program = self.bed.start(self.bed.client, [*self.clients[0].prefix, *argv])
        if program.wait(_START_SECONDS):
            raise Unavailable(f"{argv[0]} failed: {brief(program.errors())}")
        return program.output()

    @contextmanager
    def polling(self, service: Application, client: int = 0) -> Iterator[Program]:
        argv = [*self.clients[client].prefix, *_CLIENT, self.approach.endpoint(service), str(POLL_MS / 1000)]
        program = self.bed.start(self.bed.client, argv)
        try:
            yield program
        finally:
            program.stop()

    def ask(self, instance: Instance, client: int = 0) -> list[answers.Answer]:
        """Poll an instance from a client and return its answers. Raises Unavailable if there are none."""
        with self.polling(instance.place.application, client) as poller:
            return self.require_answers(poller, instance)

    def require_answers(self, poller: Program, instance: Instance) -> list[answers.Answer]:
        if found := await_answers(poller, instance, _START_SECONDS):
            return found
        server = f"; nginx: {brief(errors)}" if (errors := self.server.errors()) else ""
        raise Unavailable(f"{instance.place.application.name} did not answer: {brief(poller.errors())}{server}")


def await_answers(poller: Program, instance: Instance, seconds: float) -> list[answers.Answer]:
    """Wait for several answers from an instance, or until the timeout. Return those received."""
    deadline = time.monotonic() + seconds
    while True:
        if poller.returncode is not None:
            raise Unavailable(f"the client ended: {brief(poller.errors())}")
        found = [answer for answer in answers.parse(poller.output()) if answer.instance == instance.label]
        if len(found) >= _ENOUGH_ANSWERS or time.monotonic() > deadline:
            return found
        time.sleep(0.05)


def write_files(root: Path) -> Path:
    """Write what nginx serves, and return its directory."""
    (root / LARGE).mkdir(parents=True)
    (root / "index.html").write_bytes(web.BODY)
    (root / LARGE / "index.html").write_bytes(bytes(LARGE_MIB << 20))
    return root
