"""Runs one cell of the matrix: one kind of reload in one lane, with a client at each of three places."""

import json
import shlex
import subprocess
import sys
import time
from collections import Counter
from contextlib import ExitStack
from math import comb
from pathlib import Path

from support.hosts import Host, Hosts
from support.modes import MYSELF
from support.program import Program

from .servers import KINDS

NATIVE = "native"
LANES = (NATIVE, "seccomp", "ptrace", "kernel")
#: Natively, the gateway's client connects straight to the server.
PLACES = ("same host", "other host", "gateway")
#: The number of requests with each outcome, for each of PLACES.
Outcomes = list[Counter[str]]

_CLIENT = [sys.executable, "-S", str(Path(__file__).with_name("src") / "client.py")]
_GATEWAY = "10.78.0.2"
#: Seconds between reloads, in which clients learn of the last one.
_PAUSE = 0.03
#: A difference is clear if chance would produce it less often than this.
_SIGNIFICANCE = 0.01


def form_cluster(lab: Hosts) -> None:
    """The first host has the servers, the second is also a gateway, and the third stays outside."""
    lab[0].up("--node-interface", "eth0")
    lab[1].up("--join", lab[0].token(), "--gateway", "eth1")
    lab.await_members([lab[0], lab[1]])


def measure(lab: Hosts, number: int, kind: str, lane: str, count: int) -> Outcomes:
    """Reload `count` times. `number` gives the cell its own name and port. Raises AssertionError if a step fails."""
    home, other, outside = lab
    name, ip, port = f"web{number}", f"10.9.0.{number}", 8000 + number
    identity = ["--name", name, "--ip", ip, "--expose", f"{port}:{port}", "--at", "gateways"]
    (directory := home.work / name).mkdir()
    with ExitStack() as stack:

        def start(host: Host, argv: list[str], options: list[str], **popen: object) -> Program:
            if lane != NATIVE and host is not outside:
                argv = host.command_line(argv, options=["--generator", lane, *options])
            program = host.start(argv, name, MYSELF, stdin=subprocess.PIPE, **popen)
            stack.callback(program.stop)
            return program

        def launch(argv: list[str], *, new_run: bool = False) -> None:
            if new_run:
                program = start(home, argv, identity)
                assert program.wait() == 0, program
                program.stdin.close()
            else:
                shell.stdin.write(f"{shlex.join(argv)} </dev/null >&2; echo $?\n".encode())
                shell.stdin.flush()
                assert shell.process.stdout.readline() == b"0\n", shell

        shell = start(home, ["sh"], identity, stdout=subprocess.PIPE)
        stack.callback(shell.process.stdout.close)
        server = KINDS[kind](directory, port, launch)
        try:
            server.start()
            if kind.endswith("new-run"):
                shell.stdin.close()  # so that the first program ends with its server
            if lane != NATIVE:
                other.wait_service(name)
            targets = [home.address] * 3 if lane == NATIVE else [ip, ip, _GATEWAY]
            clients = [start(host, [*_CLIENT, to, str(port)], []) for host, to in zip(lab, targets, strict=True)]
            for client in clients:
                client.wait_output("ready")
            for _ in range(count):
                server.reload()
                time.sleep(_PAUSE)
            time.sleep(10 * _PAUSE)  # a service that has died with the last reload must show it
            for client in clients:
                client.stdin.close()
            assert all(client.wait() == 0 for client in clients), "\n".join(map(str, clients))
        finally:
            server.stop()
        return [Counter(json.loads(client.output().splitlines()[-1])) for client in clients]


def failures(outcomes: Counter[str]) -> int:
    return outcomes.total() - outcomes["ok"]


def is_clearly_worse(ours: Outcomes, native: Outcomes) -> bool:
    """Return whether one client, or all together, failed more often than natively by more than chance explains.

    All clients ask at the same rate. So if the lanes were alike, each failure would fall to either with equal chance.
    """
    pairs = [(failures(one), failures(other)) for one, other in zip(ours, native, strict=True)]
    pairs.append(tuple(map(sum, zip(*pairs, strict=True))))
    return any(
        sum(comb(here + there, fewer) for fewer in range(there + 1)) / 2 ** (here + there) < _SIGNIFICANCE
        for here, there in pairs
    )
