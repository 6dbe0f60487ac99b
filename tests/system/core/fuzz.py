"""The compiled core under sanitizers, fed with made-up calls (hostile/fuzz.py), damaged headers and datagrams.

python -m system.core.fuzz [SECONDS [SEED]]
"""

import gc
import os
import random
import select
import socket
import struct
import subprocess
import sys
import tempfile
import time
from dataclasses import replace
from pathlib import Path

import build_core

from appswitch.linux.process import procmem
from appswitch.linux.syscalls.seccomp import Call
from appswitch.model.address import pack
from appswitch.model.cluster.node import LocalNode
from appswitch.model.policy.party import Party
from appswitch.peer.header.connection import Sender
from appswitch.table.connections.ends import SocketRecord
from appswitch.trap import core_support
from appswitch.trap.answering.waiting_calls import WaitingCall
from appswitch.trap.loop import ListenerReactions
from support.program import DEADLINE
from system.core import sanitizers
from system.hostile.fuzz import PAGE, VIP, Bench, Step, step

#: An outside address. The fuzzer runs in a network namespace that has only this one and loopback.
_OUTSIDE = "10.99.0.2"
_UNIX = struct.pack("=H", socket.AF_UNIX)
_AT_LEAST = 15
"""Seeds, however short the time is."""


def port_80_of(address):
    return struct.pack("=H2s4s8x", socket.AF_INET, (80).to_bytes(2, "big"), socket.inet_aton(address))


class CoreBench(Bench):
    """The core has each call first."""

    def __init__(self):
        from appswitch.trap import _core

        super().__init__()
        self.core = _core
        _core.attach(self.worker, core_support)

    def handle(self, name, program, call):
        if not self.core.answer(program, call):
            super().handle(name, program, call)


def likely_step(rng, arena, to=VIP):
    """Mostly a call that is nearly right, for others seldom get far into the core. The listener is descriptor 0."""
    wild, good = step(rng, arena), arena + 3 * PAGE
    size, option = struct.pack("=i", rng.choice((0, 3, 16, 128, -1))), rng.choice((1, 4, 5, 11))
    path = _UNIX + rng.choice((b"", b"\0abstract", b"/var/run/nscd/socket", b"x" * 126))
    name, descriptor, arguments, memory, make = rng.choice(
        [
            *[
                ("connect", -1, [good, 16], port_80_of(to), kind)
                for kind in ("tcp", "nonblocking", "timed", "dup", None)
            ],
            ("connect", -1, [good, rng.choice((1, 2, len(path), 129))], path, rng.choice(("unix", None))),
            ("epoll_create1", -1, [], size, "epoll"),
            ("getsockname", 0, [good + 64, good], size, None),
            *[("accept4", 0, [at, good, flags], size, None) for at in (0, good + 64) for flags in (0, 0x800)],
            *[(name, -1, [good + 64, good], size, None) for name in ("getsockname", "getpeername")],
            ("setsockopt", -1, [6, option, good, 4], size, rng.choice((None, "tcp"))),
            ("getsockopt", -1, [6, option, good + 64, good], size, None),
            *[(wild.name, wild.descriptor, wild.arguments, wild.memory, wild.make)] * 7,
        ]
    )
    return replace(wild, name=name, descriptor=descriptor, arguments=arguments, memory=memory, make=make)


def play_calls(bench, rng):
    listen = Step(0, "listen", -1, None, [rng.choice((1, 50))], bytes(16), make=rng.choice(("tcp", "nonblocking")))
    steps = [listen, *(likely_step(rng, bench.inhabitant.arena) for _ in range(60))]
    bench.play(steps, transport=rng.choice(("auto", "tcp", "unix")))


def play_outside(bench, rng):
    """The server accepts nothing, so with a short queue connects stay unanswered."""

    def steps():
        with socket.create_server((_OUTSIDE, 80), backlog=rng.choice((1, 50))):
            yield from (likely_step(rng, bench.inhabitant.arena, _OUTSIDE) for _ in range(40))

    bench.play(steps(), egress="allow")


def play_calls_that_are_over(bench):
    """Their threads use that memory for something else: it is neither believed nor written."""
    good = bench.inhabitant.arena + 3 * PAGE

    def steps():
        yield Step(0, "listen", -1, None, [50], bytes(16), make="tcp")
        yield Step(0, "connect", -1, None, [good, 16], port_80_of(VIP), make="tcp")
        yield Step(0, "getpeername", -1, None, [good + 16, good], struct.pack("=i28x", 16), vanishes=0)
        assert procmem.read(bench.inhabitant.pid, good + 16, 16) == bytes(16)
        yield Step(0, "connect", -1, None, [good, 16], port_80_of(VIP), make="tcp", vanishes=0)
        assert len(bench.worker.ends) == 1

    bench.play(steps())


def damaged(rng, header):
    at = rng.randrange(len(header))
    return rng.choice(
        (
            header[:at],
            header[:at] + bytes([header[at] ^ 1 << rng.randrange(8)]) + header[at + 1 :],
            header[:14] + rng.choice((0, 1, 40, 66, 2032, 2033, 65535)).to_bytes(2, "big") + header[16:] + bytes(3000),
        )
    )


def play_headers(bench, rng):
    """Whole and fresh ones are let in, and no others."""
    worker, sender, arrivals = bench.worker, Sender(rng.randbytes), ListenerReactions().arrivals

    def lets_in(listener, data):
        before = bench.count("arrived")
        with socket.create_connection(listener.row.real) as sock:
            sock.sendall(data)
            sock.shutdown(socket.SHUT_WR)
            ready = select.poll()
            ready.register(listener.real_port_fd, select.POLLIN)
            assert ready.poll(1000 * DEADLINE)
            bench.core.arrive(arrivals, worker, listener)
            while arrivals.headerless():
                worker.events.wait()
        return bench.count("arrived") > before

    def steps():
        yield Step(0, "listen", -1, None, [50], bytes(16), make="tcp")
        [listener] = worker.listeners._by_cookie.values()
        row, client = listener.row, pack(rng.choice(("100.64.9.9", "fd00::9")))
        for port in range(1, 10):
            header = sender.write(worker.hosts.ring, row, client, port, row.vip, row.port, (), Party("", client))
            assert [lets_in(listener, data) for data in (damaged(rng, header), header, header)] == [False, True, False]
        worker.listeners.real_ports.renew_epoch(listener)
        assert not lets_in(listener, header), "of the epoch before, whose counters are forgotten"

    worker.hosts.join(LocalNode(host="here", address="127.0.0.1", bind="127.0.0.1", keys=(rng.randbytes(32),)))
    bench.play(steps())
    worker.hosts.join(LocalNode())


def fuzz(seconds, first):
    bench, seed, until = CoreBench(), first, time.monotonic() + seconds
    descriptors = bench.descriptors()
    try:
        play_calls_that_are_over(bench)
        while seed < first + _AT_LEAST or time.monotonic() < until:
            rng = random.Random(seed)
            play_calls(bench, rng)
            play_outside(bench, rng)
            play_headers(bench, rng)
            seed += 1
        counts = {
            name: bench.count(name) for name in ("core_calls", "core_arrivals", "unix", "tcp", "egress", "accepted")
        }
        assert min(counts.values()) >= _AT_LEAST, f"the core was hardly reached: {counts}"
        gc.collect()
        left = [thing for thing in gc.get_objects() if type(thing) in (SocketRecord, WaitingCall, Call)]
        assert len(left) < _AT_LEAST, f"{len(left)} objects were never let go"
        assert bench.descriptors() < descriptors + 40
        print(counts)
    finally:
        print(f"seeds {first} to {seed}", flush=True)
        bench.close()


def under_sanitizers(seconds, seed, module="fuzz"):
    """The exit code of a process that runs the function `fuzz` of a module in this folder."""
    sources = [path for path in build_core.SOURCES if path.name != "notify.c"]
    with tempfile.TemporaryDirectory(prefix="as-core-") as place:
        env = os.environ | sanitizers.install(Path(place), [*sources, Path(__file__).parent / "src/made_up_notify.c"])
        env["PYTHONPATH"] = os.pathsep.join([place, *map(os.path.abspath, sys.path)])
        script = f"from system.core.{module} import fuzz; fuzz({seconds}, {seed})"
        network = f'ip link set lo up && ip address add {_OUTSIDE} dev lo && exec "$@"'
        isolated = ["unshare", "--net", *(["--map-root-user"] if os.geteuid() else []), "sh", "-c", network, "sh"]
        return subprocess.call([*isolated, sys.executable, "-c", script], env=env)


if __name__ == "__main__":
    seconds = float(sys.argv[1]) if sys.argv[1:] else 60.0
    seed = int(sys.argv[2]) if sys.argv[2:] else random.randrange(1 << 32)
    print(f"seeds from {seed}", flush=True)
    sys.exit(under_sanitizers(seconds, seed) or under_sanitizers(seconds, seed, "fuzz_datagrams"))
