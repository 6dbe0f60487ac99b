"""What the number of rules costs a connect: `python -m bench.policy`. The last rule is the one that matches."""

from __future__ import annotations

import sys
import tempfile
import time
import timeit
from contextlib import ExitStack
from pathlib import Path
from statistics import median

from appswitch.model.policy.document.reader import read
from appswitch.model.policy.party import Party
from appswitch.model.policy.verdict import decide
from appswitch.model.service import TCP

from . import machine
from .procs import Procs
from .switch import Switch, command
from .transactions import parse

COUNTS, ROUNDS, CONNECTS, PORT, CPU = (10, 10_000), 9, 3000, 7000, 0
PEER = sys.executable, "-I", str(Path(__file__).with_name("peer.py"))


def document(count: int) -> str:
    sides = [(f"name = 'team{n}-*'", f"tag = 'app=a{n}', port = {1 + n}") for n in range(count - 1)]
    sides.append(("name = 'web'", f"name = 'db', port = {PORT}"))
    rules = (f"[[rule]]\nfrom = {{ {client} }}\nto = {{ {server} }}\naction = 'allow'\n" for client, server in sides)
    return "default = 'deny'\n" + "".join(rules)


def uncached(count: int) -> tuple[float, float]:
    """Seconds of processor time: for the first verdict on a pair, and for a process to load a new version."""
    compiled = read(document(count))
    policy = compiled.policy("it")
    web, db = (Party(name, bytes(16), (), 0, "root", "host") for name in ("web", "db"))
    first = timeit.timeit(lambda: decide(policy, web, db, PORT, TCP), timer=time.process_time, number=1000)
    return first / 1000, timeit.timeit(lambda: compiled.policy("it"), timer=time.process_time, number=10) / 10


def main() -> None:
    with tempfile.TemporaryDirectory() as place, Procs() as procs, ExitStack() as stack:
        switches, applied = {}, {}
        for count in COUNTS:
            file = Path(place, f"{count}.toml")
            file.write_text(document(count))
            for without in ("", "core"):
                switch = stack.enter_context(Switch(procs, Path(place, f"{count}{without}"), CPU, without))
                argv = switch.run(*PEER, "server", "0.0.0.0", str(PORT), "blocking", name="db")
                switch.wait_service("db", procs.spawn(argv, env=switch.env, cpu=CPU))
                began = time.monotonic()
                procs.run([command(), "policy", "apply", str(file)], seconds=120, env=switch.env)
                switches[count, without], applied[count] = switch, time.monotonic() - began
        taken: dict[tuple[int, str], list[float]] = {key: [] for key in switches}
        for _ in range(ROUNDS):
            for key, switch in switches.items():
                argv = switch.run(*PEER, "client", "db", str(PORT), "100", str(CONNECTS), name="web")
                taken[key].append(parse(procs.run(argv, env=switch.env, cpu=CPU)).median)
    print(", ".join(machine.describe().values()))
    print("| rules | connection | without the core | first verdict on a pair | loading a version | `apply` |")
    print("|---|---|---|---|---|---|")
    for count in COUNTS:
        first, load = uncached(count)
        connects = " | ".join(f"{median(taken[count, without]):.0f} µs" for without in ("", "core"))
        print(f"| {count:,} | {connects} | {first * 1e6:.0f} µs | {load * 1e3:.2f} ms | {applied[count]:.1f} s |")


if __name__ == "__main__":
    main()
