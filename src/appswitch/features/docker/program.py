"""The proxy's process, which puts the parts together. It runs as a program of its copy, and exits with the runner."""

import json
import os
import queue
import resource
import socket
import threading
from collections import deque
from collections.abc import Callable, Collection, Sequence
from functools import partial
from typing import NoReturn

from appswitch.control import wire
from appswitch.features.docker.forwarding import PortForwarding
from appswitch.features.docker.gateways import CopyGateways
from appswitch.features.docker.link import CopyInSwitch, RunningContainer
from appswitch.features.docker.machine import MachineNetwork
from appswitch.features.docker.ports import Place
from appswitch.features.docker.proxy import Proxy
from appswitch.features.docker.settings import DockerSettings
from appswitch.features.docker.tracker import Tracker
from appswitch.linux.events.event_loop import EventLoop
from appswitch.linux.process import forked
from appswitch.linux.process.processes import set_process_name

_NAME = "the Docker proxy"


def main(argument: str) -> NoReturn:
    forked.run_and_exit(_NAME, partial(_run, argument))


def _run(argument: str) -> None:
    job = json.loads(argument)
    settings = DockerSettings.from_json(job["settings"])
    hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))
    set_process_name("appswitch-dkr")
    loop = EventLoop()
    forwarding = PortForwarding(loop)
    link = socket.socket(fileno=0)
    runner = _Runner(link)
    machine = MachineNetwork(wire.peer_credentials(link)[0])
    application = CopyInSwitch(*job["application"]) if "application" in job else None
    gateways = CopyGateways(settings, application, forwarding, machine, partial(runner.warn, ""))
    tracker = Tracker(settings, forwarding, gateways, runner)
    proxy = Proxy(settings, tracker, job["opened"], runner.warn, runner.note)
    threading.Thread(target=proxy.seeder.recover, daemon=True).start()
    _start_vital_thread(partial(runner.serve, proxy, forwarding))
    _start_vital_thread(tracker.follow)
    _start_vital_thread(gateways.follow)
    while True:
        loop.turn()


def _start_vital_thread(function: Callable[[], object]) -> None:
    """Run a function in a thread. The process exits when it returns or fails."""
    threading.Thread(target=forked.run_and_exit, args=(_NAME, function), daemon=True).start()


class _Runner:
    """The proxy's end of the connection that `link.py` describes."""

    def __init__(self, sock: socket.socket) -> None:
        self._sock = sock
        self._sending = threading.Lock()
        self._answers = queue.SimpleQueue[None]()

    def report(self, containers: Sequence[RunningContainer], gateways: Collection[str], clients: Sequence[str]) -> None:
        rows = [each._asdict() for each in containers]
        self._send(op="state", containers=rows, gateways=sorted(gateways), clients=clients)
        self._answers.get()

    def warn(self, part: str, text: str) -> None:
        self._send(op="warning", part=part, text=text)

    def note(self, part: str, pid: int, text: str) -> None:
        self._send(op="note", part=part, pid=pid, text=text)

    def serve(self, proxy: Proxy, forwarding: PortForwarding) -> None:
        """Handle the runner's messages until it has gone."""
        reader, fds = wire.MessageReader(), deque[int]()
        while True:
            while (received := reader.take()) is None:
                try:
                    reader.receive(self._sock)
                except ConnectionError:
                    return
            fds += received[1]  # one read may bring the descriptor of a later message
            match received[0]:
                case {"op": "client", "part": part}:
                    os.set_blocking(fd := fds.popleft(), True)
                    threading.Thread(target=proxy.serve, args=(socket.socket(fileno=fd), part), daemon=True).start()
                case {"op": "listen", "address": address, "port": port}:
                    find_server = partial(proxy.tracker.gateways.server_at_gateway, address, port)
                    forwarding.serve_gateway(Place(address, port), fds.popleft(), find_server)
                case {"op": "close", "address": address, "port": port}:
                    forwarding.close_gateway(Place(address, port))
                case {"op": "ports", "ports": ports}:
                    proxy.tracker.gateways.part_ports = ports
                case {"op": "done"}:
                    self._answers.put(None)

    def _send(self, **message: object) -> None:
        with self._sending:
            wire.send(self._sock, message, limit=wire.REPLY_LIMIT)
