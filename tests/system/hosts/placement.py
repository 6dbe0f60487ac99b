"""Draws small applications, and plays them natively or under switches. No two of their programs share a port."""

import random
import subprocess
from pathlib import Path
from typing import NamedTuple

from system.hosts.clusters import await_value
from system.service.acting import Actor, start_actor

PROGRAMS = 3
_SOURCE = (Path(__file__).with_name("src") / "placed.py").read_text()
#: The ways to address a server: loopback, the application's name, a program's hostname, or the name of its host.
_TARGETS = ("127.0.0.1", "::1", "name", "hostname", "any hostname", "host")


class Open(NamedTuple):
    program: int
    label: str
    protocol: str
    address: str
    port: int
    forked: bool


class Close(NamedTuple):
    server: Open


class Restart(NamedTuple):
    program: int


class Request(NamedTuple):
    program: int
    server: Open
    target: str
    blocking: bool


def draw(seed, length=24):
    """Return an application's steps. A request follows each change at once, and ports are reused by other programs."""
    choose = random.Random(seed)
    steps = []
    servers = []

    def add_requests(server):
        for _ in range(2):
            steps.append(Request(choose.randrange(PROGRAMS), server, choose.choice(_TARGETS), choose.random() < 0.5))

    for number in range(length):
        program = choose.randrange(PROGRAMS)
        action = choose.choices(("open", "close", "request", "restart"), (8, 3, 4, 1))[0] if servers else "open"
        if action == "open":
            protocol = choose.choice(("tcp", "udp"))
            port = choose.choice((0, 0, 8000, 8001))
            for holder in [each for each in servers if port and (each.protocol, each.port) == (protocol, port)]:
                servers.remove(holder)
                steps.append(Close(holder))
            address = choose.choice(("0.0.0.0", "::", "::", "127.0.0.1", "::1"))
            servers.append(Open(program, f"server {number}", protocol, address, port, choose.random() < 0.3))
            steps.append(servers[-1])
            add_requests(servers[-1])
        elif action == "close":
            closed = servers.pop(choose.randrange(len(servers)))
            steps.append(Close(closed))
            add_requests(closed)
        elif action == "request":
            add_requests(choose.choice(servers))
        else:
            own = [each for each in servers if each.program == program]
            steps += [*map(Close, own), Restart(program), *own]
            for server in own:
                add_requests(server)
    return steps + list(map(Close, servers))


class Native:
    """All programs run on one host without AppSwitch, where every name stands for the host's address."""

    def __init__(self, host, actor_file, python):
        self._host = host
        self._argv = [python, "-S", str(actor_file)]

    def start(self, program):
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        return Actor(self._host.start(self._argv, "native", self._host.mode.program_owner, **pipes))

    def await_names(self, actors):
        pass

    def name_for(self, request):
        return self._host.ipv4


class Placed:
    """The programs take turns on these hosts, and move on to the next one when they restart."""

    def __init__(self, hosts, name, actor_file, python):
        self._hosts = hosts
        self._name = name
        self._folder = actor_file.parent
        self._python = python
        self._starts = 0
        self._places = {}
        self._hostnames = {}

    def start(self, program):
        self._starts += 1
        host = self._places[program] = self._hosts[self._starts % len(self._hosts)]
        hostname = self._hostnames[program] = f"{self._name}-{self._starts}"
        return start_actor(host, self._folder, self._python, self._name, options=[f"--hostname={hostname}"])

    def await_names(self, actors):
        """Wait until all hosts know of all programs. Ports are never waited for."""
        for actor in actors:
            for hostname in self._hostnames.values():
                await_value(actor, f"outcome_of(lambda: bool(gethostbyname('{hostname}.appswitch.')))", True)

    def name_for(self, request):
        server = request.server.program
        if request.target == "host" and self._places[server] is not self._places[request.program]:
            return self._places[server].ipv4
        if request.target == "any hostname":
            return self._hostnames[(server + 1) % PROGRAMS]
        return self._hostnames[server] if request.target == "hostname" else self._name


def play(steps, placement):
    """Return each request with its result."""
    actors = [placement.start(program) for program in range(PROGRAMS)]
    ports = {}
    results = []
    try:
        for actor in actors:
            actor(_SOURCE)
        placement.await_names(actors)
        for step in steps:
            match step:
                case Open():
                    ports[step] = actors[step.program](f"open_server{step[1:]}")
                case Close(server):
                    actors[server.program](f"close_server({server.label!r})")
                case Restart(program):
                    actors[program].close()
                    actors[program] = placement.start(program)
                    actors[program](_SOURCE)
                    placement.await_names(actors)
                case Request(program, server, target, blocking):
                    host = target if target in _TARGETS[:2] else placement.name_for(step)
                    results.append((step, actors[program](f"request{server.protocol, host, ports[server], blocking}")))
    finally:
        for actor in actors:
            actor.close()
    return results
