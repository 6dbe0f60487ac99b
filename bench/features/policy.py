"""Measures how the number of policy rules affects a connect: `make bench WHAT=policy`. Only the last rule matches."""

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

from ..harness import machine
from ..harness.paths import PROGRAMS
from ..harness.procs import Procs
from ..harness.switch import Switch, command
from ..host.transactions import parse

COUNTS, ROUNDS, CONNECTS, PORT, CPU = (10, 10_000), 9, 3000, 7000, 0
PEER = sys.executable, "-I", str(PROGRAMS / "peer.py")


def policy_toml(count: int) -> str:
    sides = [(f"name = 'team{n}-*'", f"tag = 'app=a{n}', port = {1 + n}") for n in range(count - 1)]
    sides.append(("name = 'web'", f"name = 'db', port = {PORT}"))
    rules = (f"[[rule]]\nfrom = {{ {client} }}\nto = {{ {server} }}\naction = 'allow'\n" for client, server in sides)
    return "default = 'deny'\n" + "".join(rules)


def uncached_costs(count: int) -> tuple[float, float]:
    """Return the CPU seconds of the first verdict on a client and server, and of loading a new policy version."""
    compiled = read(policy_toml(count))
    policy = compiled.policy("it")
    web, db = (Party(name, bytes(16), (), 0, "root", "host") for name in ("web", "db"))
    first = timeit.timeit(lambda: decide(policy, web, db, PORT, TCP), timer=time.process_time, number=1000)
    return first / 1000, timeit.timeit(lambda: compiled.policy("it"), timer=time.process_time, number=10) / 10


def main() -> None:
    with tempfile.TemporaryDirectory() as folder, Procs() as procs, ExitStack() as stack:
        switches, applied = {}, {}
        for count in COUNTS:
            file = Path(folder, f"{count}.toml")
            file.write_text(policy_toml(count))
            for without in ("", "core"):
                switch = stack.enter_context(Switch(Path(folder, f"{count}{without}"), CPU, without))
                argv = switch.run(*PEER, "server", "0.0.0.0", str(PORT), "blocking", name="db")
                switch.wait_service("db", procs.spawn(argv, env=switch.env, cpu=CPU))
                started_at = time.monotonic()
                procs.run([command(), "policy", "apply", str(file)], seconds=120, env=switch.env)
                switches[count, without], applied[count] = switch, time.monotonic() - started_at
        samples: dict[tuple[int, str], list[float]] = {key: [] for key in switches}
        for _ in range(ROUNDS):
            for key, switch in switches.items():
                argv = switch.run(*PEER, "client", "db", str(PORT), "100", str(CONNECTS), name="web")
                samples[key].append(parse(procs.run(argv, env=switch.env, cpu=CPU)).median)
    print(", ".join(machine.describe().values()))
    print("| rules | connection | without the core | first verdict on a pair | loading a version | `apply` |")
    print("|---|---|---|---|---|---|")
    for count in COUNTS:
        first, load = uncached_costs(count)
        connects = " | ".join(f"{median(samples[count, without]):.0f} µs" for without in ("", "core"))
        print(f"| {count:,} | {connects} | {first * 1e6:.0f} µs | {load * 1e3:.2f} ms | {applied[count]:.1f} s |")


if __name__ == "__main__":
    main()
