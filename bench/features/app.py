"""Times `app up -d` until ten parts are ready, compared with a native start: `python -m bench.features.app [ROUNDS]`.

Each part (an entry of app.toml) is a small Python server. Natively, a part starts once its dependency listens.
"""

import json
import os
import socket
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, suppress
from pathlib import Path
from statistics import median

from ..harness import machine
from ..harness.paths import PROGRAMS
from ..harness.procs import Procs, Unavailable, until
from ..harness.switch import Switch, command

PARTS, ROUNDS = 10, 7
SHAPES = {"independent": False, "a chain of needs": True}
PEER = sys.executable, "-I", str(PROGRAMS / "peer.py")


def server_command(port: int) -> list[str]:
    return [*PEER, "server", "127.0.0.1", str(port), "blocking"]


def free_ports() -> list[int]:
    with ExitStack() as stack:
        return [stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(PARTS)]


def app_toml(ports: list[int], is_chain: bool) -> str:
    lines = ["name = 'bench'"]
    for number, port in enumerate(ports):
        lines += [f"[part{number}]", f"run = {json.dumps(server_command(port), ensure_ascii=False)}", f"ready = {port}"]
        lines += [f"needs = ['part{number - 1}']"] if is_chain and number else []
    return "\n".join(lines)


def await_listener(port: int) -> None:
    def accepts() -> bool:
        with socket.socket() as sock:
            return sock.connect_ex(("127.0.0.1", port)) == 0

    until(accepts, f"a listener at port {port}", 60.0, pause=0.002)


def time_native_start(ports: list[int], is_chain: bool) -> float:
    with Procs() as procs:
        started_at = time.monotonic()
        for port in ports:
            procs.spawn(server_command(port))
            if is_chain:
                await_listener(port)
        for port in ports:
            await_listener(port)
        return time.monotonic() - started_at


def time_app_up(file: Path, switch_is_up: bool) -> float:
    with Procs() as procs, ExitStack() as stack:
        switch = Switch(file.with_name("run"))
        env = {**switch.env, "XDG_STATE_HOME": str(file.with_name("state"))}
        if switch_is_up:
            stack.enter_context(switch)
        else:  # `app up` starts it
            stack.callback(subprocess.run, [command(), "down", "--force"], env=os.environ | env, capture_output=True)
        log = file.with_name("up.log")
        try:
            started_at = time.monotonic()
            up = procs.spawn([command(), "app", "up", "-d", "--timeout", "60s", "--file", str(file)], err=log, env=env)
            if up.wait():  # no timeout, because a wait with one polls every 50 ms
                raise Unavailable(f"`appswitch app up` failed:\n{log.read_text(errors='replace')}")
            return time.monotonic() - started_at
        finally:
            with suppress(Unavailable):
                procs.run([command(), "app", "down", "--file", str(file)], env=env)


def main(rounds: int) -> None:
    samples: dict[str, list[tuple[float, float, float]]] = {shape: [] for shape in SHAPES}
    with tempfile.TemporaryDirectory(prefix="as-bench-", dir="/tmp") as folder:
        file = Path(folder, "app.toml")
        for _ in range(rounds):
            for shape, is_chain in SHAPES.items():
                ports = free_ports()
                file.write_text(app_toml(ports, is_chain))
                samples[shape].append(
                    (time_native_start(ports, is_chain), time_app_up(file, True), time_app_up(file, False))
                )
    print(", ".join(machine.describe().values()))
    print(f"Medians of {rounds} rounds.")
    print(f"| {PARTS} parts | the switch was | natively | `app up -d` | difference |")
    print("|---|---|---|---|---|")
    for shape, times in samples.items():
        native, *app_up = map(median, zip(*times, strict=True))
        for state, seconds in zip(("up", "down"), app_up, strict=True):
            print(f"| {shape} | {state} | {native:.2f} s | {seconds:.2f} s | {seconds - native:+.2f} s |")


if __name__ == "__main__":
    try:
        main(int(sys.argv[1]) if sys.argv[1:] else ROUNDS)
    except Unavailable as error:
        sys.exit(str(error))
