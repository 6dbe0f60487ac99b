"""Measures a connect by an allowed name beside `--egress allow`: `python -m bench.allow_list [--quick]`, as root.

One program has 10,000 patterns, and looks up 100,000 names first. Everything runs in a new network namespace.
"""

from __future__ import annotations

import os
import socket
import struct
import subprocess
import sys
import tempfile
import threading
import time
import zlib
from collections.abc import Iterable
from pathlib import Path
from statistics import median

from . import machine
from .procs import Procs
from .switch import Switch

SERVER, PORT, RESOLVER = "192.0.2.1", 7000, ("127.0.0.1", 5300)
#: The numbers of patterns, lookups, rounds, and connects in a round.
FULL, QUICK = (10_000, 100_000, 41, 500), (100, 200, 3, 20)
STAGES = 4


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


def accept_all(listener: socket.socket) -> None:
    while True:
        listener.accept()[0].close()


def ask(program: subprocess.Popen[str], line: str) -> float:
    assert program.stdin is not None
    assert program.stdout is not None
    print(line, file=program.stdin, flush=True)
    return float(program.stdout.readline())


def memory(switch: Switch) -> str:
    """Return the relay's and the workers' resident memory, and the size of the grants' files."""
    pages = {pid: int(Path(f"/proc/{pid}/statm").read_text().split()[1]) for pid in switch.pids()}
    roles = switch.pids().items()
    sizes = [
        sum(pages.get(pid, 0) for pid, role in roles if role.startswith(kind)) * os.sysconf("SC_PAGE_SIZE")
        for kind in ("relay", "worker")
    ]
    sizes.append(sum(path.stat().st_size for path in (switch.run_dir / "table").glob("grants-*")))
    return " | ".join(f"{size / 2**20:.1f} MiB" for size in sizes)


def measure(switch: Switch, folder: Path, patterns: int, lookups: int, rounds: int, connects: int) -> None:
    (folder / "list").write_text("".join(f"*.d{n}.example:{PORT}\n" for n in range(patterns)))

    def start(*options: str) -> subprocess.Popen[str]:
        argv = switch.run(sys.executable, "-m", "bench.allow_list", "client", options=options)
        env = {**os.environ, **switch.env}
        return subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=env)

    print("| lookups | `--egress allow` | by an allowed name | difference | relay | workers | grants' files |")
    print("|---|---|---|---|---|---|---|")
    with start("--egress", "allow") as plain, start("--egress-allow", f"@{folder}/list") as listed:
        done = 0
        for total in (lookups * stage // STAGES for stage in range(STAGES + 1)):
            ask(listed, f"look-up {done} {total} {patterns}")
            done = total
            pairs = [[ask(program, f"connect {connects}") for program in (plain, listed)] for _ in range(rounds)]
            times = " | ".join(f"{median(column) * 1e6:.1f} µs" for column in zip(*pairs, strict=True))
            difference = median(with_list / without - 1 for without, with_list in pairs)
            print(f"| {total:,} | {times} | {difference:+.1%} | {memory(switch)} |", flush=True)


def main(arguments: list[str]) -> None:
    if arguments == ["client"]:
        client()
        return
    if "--inside" not in arguments:
        os.execvp("unshare", ["unshare", "--net", sys.executable, "-m", "bench.allow_list", "--inside", *arguments])
    for words in ("link set lo up", f"address add {SERVER} dev lo"):
        subprocess.run(["ip", *words.split()], check=True)
    resolver, listener = socket.socket(type=socket.SOCK_DGRAM), socket.create_server((SERVER, PORT), backlog=4096)
    resolver.bind(RESOLVER)
    for serve, sock in ((serve_dns, resolver), (accept_all, listener)):
        threading.Thread(target=serve, args=(sock,), daemon=True).start()
    os.sched_setaffinity(0, {min(os.sched_getaffinity(0))})  # the switch and the clients inherit it
    options = "--workers", "1", "--resolver", f"{RESOLVER[0]}:{RESOLVER[1]}"
    print(", ".join(machine.describe().values()))
    with (
        tempfile.TemporaryDirectory() as folder,
        Procs() as procs,
        Switch(procs, Path(folder, "run"), options=options) as switch,
    ):
        measure(switch, Path(folder), *(QUICK if "--quick" in arguments else FULL))


if __name__ == "__main__":
    main(sys.argv[1:])
