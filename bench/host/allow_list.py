"""Measures a connect under a long allow list, beside `--egress allow`, and the switch's memory after many lookups.

It needs root. Run as a module, it is the client or the server of that measurement, in a new network namespace.

The program looks up more and more different names. At each stage, it takes turns with a program under
`--egress allow`, and both connect to an allowed server. The switch has one worker, and all processes share one core.
"""

import os
import socket
import struct
import subprocess
import sys
import threading
import time
import zlib
from collections.abc import Iterable
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from typing import NamedTuple

from ..harness.lab import QUICK, Lab, Settings, wait_listening
from ..harness.namespace import Namespace
from ..harness.procs import Unavailable
from ..harness.switch import Switch

CASE = "allow-list"
PLAIN, LISTED = "--egress allow", "--egress-allow"
ROLES = ("relay", "worker")
SERVER, PORT, RESOLVER = "192.0.2.1", 7000, ("127.0.0.1", 5300)
CPU = 0
_MODULE = (sys.executable, "-m", "bench.host.allow_list")


class Size(NamedTuple):
    """The size of a run. `stages` has the total numbers of lookups after which connects are timed."""

    patterns: int
    stages: tuple[int, ...]
    rounds: int
    connects: int


def size_for(settings: Settings) -> Size:
    """Return the size of a run with these settings."""
    if settings.transactions <= QUICK.transactions:
        return Size(100, (0, 200), 3, 20)
    return Size(10_000, (0, 25_000, 50_000, 100_000), 21, 500)


def cell_name(lookups: int) -> str:
    return f"{lookups:,} lookups"


def look_up(names: Iterable[str]) -> None:
    for name in names:
        socket.getaddrinfo(name, None, socket.AF_INET, socket.SOCK_STREAM)


def connect_once() -> float:
    """Return the seconds of one connect. The reset leaves no socket in TIME_WAIT."""
    with socket.socket() as sock:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        started_at = time.perf_counter()
        sock.connect((SERVER, PORT))
        return time.perf_counter() - started_at


def client() -> None:
    """Carry out each line of standard input, and answer it with a line."""
    for line in sys.stdin:
        match line.split():
            case ["look-up", first, last, patterns]:
                look_up(f"h{n}.d{n % int(patterns)}.example." for n in range(int(first), int(last)))
                print(0, flush=True)
            case ["connect", count]:
                look_up(["server.d0.example."])
                print(median(connect_once() for _ in range(int(count))), flush=True)


def serve_dns(sock: socket.socket) -> None:
    """Answer each query with an address. One name in eight shares the server's, as at a CDN."""
    while True:
        query, peer = sock.recvfrom(512)
        question = query[12 : query.index(0, 12) + 5]
        number = zlib.crc32(question)
        is_server = b"server" in question or number % 8 == 0
        address = socket.inet_aton(SERVER) if is_server else b"\xc6\x12" + (number >> 16).to_bytes(2)
        record = b"\xc0\x0c" + struct.pack("!HHIH", 1, 1, 60, 4) + address
        sock.sendto(query[:2] + struct.pack("!5H", 0x8180, 1, 1, 0, 0) + question + record, peer)


def server() -> None:
    """Answer lookups, and accept and close connections, until the process is stopped."""
    resolver = socket.socket(type=socket.SOCK_DGRAM)
    resolver.bind(RESOLVER)
    threading.Thread(target=serve_dns, args=(resolver,), daemon=True).start()
    listener = socket.create_server((SERVER, PORT), backlog=4096)
    while True:
        listener.accept()[0].close()


def run(lab: Lab) -> None:
    """Start the server, a switch and the two clients on one core, and measure each stage."""
    size, patterns = size_for(lab.settings), lab.folder / "patterns"
    patterns.write_text("".join(f"*.d{n}.example:{PORT}\n" for n in range(size.patterns)))
    with ExitStack() as stack:
        host = Namespace(lab.procs)
        stack.callback(host.close)
        host.ip(f"address add {SERVER} dev lo")
        stack.callback(lab.procs.stop, lab.procs.spawn([*host.enter, *_MODULE, "server"], cpu=CPU))
        wait_listening(host.pid, PORT)
        options = "--workers", "1", "--resolver", f"{RESOLVER[0]}:{RESOLVER[1]}"
        switch = stack.enter_context(Switch(lab.folder / CASE, CPU, "", options, host.enter))
        clients = {
            PLAIN: _start_client(switch, stack, "--egress", "allow"),
            LISTED: _start_client(switch, stack, "--egress-allow", f"@{patterns}"),
        }
        for done, total in zip((0, *size.stages), size.stages, strict=False):
            lab.say(f"{CASE}: {cell_name(total)}")
            _ask(clients[LISTED], f"look-up {done} {total} {size.patterns}")
            for name, program in [*clients.items()] * size.rounds:
                lab.results.add(CASE, cell_name(total), name, _ask(program, f"connect {size.connects}"))
            for role in ROLES:
                lab.results.put(CASE, cell_name(total), role, [_resident_mib(switch, role)])


def _start_client(switch: Switch, stack: ExitStack, *options: str) -> subprocess.Popen[str]:
    argv = ["taskset", "-c", str(CPU), *switch.run(*_MODULE, "client", options=options)]
    env = {**os.environ, **switch.env}
    program = stack.enter_context(
        subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=env)
    )
    stack.callback(program.kill)
    return program


def _ask(program: subprocess.Popen[str], line: str) -> float:
    assert program.stdin is not None
    assert program.stdout is not None
    try:
        os.write(program.stdin.fileno(), f"{line}\n".encode())
        return float(program.stdout.readline())
    except BrokenPipeError, ValueError:
        raise Unavailable(f"the client failed at `{line}`") from None


def _resident_mib(switch: Switch, role: str) -> float:
    pids = [pid for pid, name in switch.pids().items() if name.startswith(role)]
    pages = sum(int(Path(f"/proc/{pid}/statm").read_text().split()[1]) for pid in pids)
    return pages * os.sysconf("SC_PAGE_SIZE") / 2**20


if __name__ == "__main__":
    {"client": client, "server": server}[sys.argv[1]]()
