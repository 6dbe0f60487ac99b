"""Measures health checks and load balancing for docs/guides/health.md: `python -m bench.multihost.health`.

The two hosts are network namespaces on a bridge (tests/support/hosts.py), so this needs root.
"""

import argparse
import signal
import sys
import time
from contextlib import ExitStack, closing
from pathlib import Path

from support.hosts import Host, Hosts
from system.health.pools import await_states, site, taught
from system.service.acting import SOURCES, Actor, start_actor

from ..harness.switch import command

_SECONDS, _CLIENTS, _RUNS = 10, 10, 5
#: A server that handles one request at a time. The first `cold` requests take ten times as long.
_SERIAL_SERVER = """
def serve(listener, pause, cold):
    for number in range(1 << 60):
        with listener.accept()[0] as sock:
            sock.recv(4096)
            time.sleep(pause * (10 if number < cold else 1))
            sock.sendall(b"HTTP/1.0 200 So\\r\\n\\r\\na")
threading.Thread(target=serve, args=(listen(80), {}, {}), daemon=True).start()
"""
_QUICK = (0.04, 0)
_FIFTH_INSTANCE = {"like the others": _QUICK, "slow": (0.5, 0), "cold": (0.04, 10), "hanging": (1000, 0)}


def _start(stack: ExitStack, host: Host, name: str | None = None, *options: str) -> Actor:
    return stack.enter_context(closing(start_actor(host, SOURCES, sys.executable, name, options=options)))


def detection(hosts: Hosts, check: str) -> str:
    """Return the range of seconds from a server's SIGSTOP until another host sees it as unhealthy."""
    server_host, observer = hosts
    name, delays = check.partition(":")[0], []
    with ExitStack() as stack:
        server = site(
            _start(stack, server_host, name, "--health", check, "--health-interval=1", "--health-timeout=0.5"), "a"
        )
        for _ in range(_RUNS):
            await_states(observer, name, "up")  # a check has just passed, which is the worst case
            started_at = time.monotonic()
            server.program.send_signal(signal.SIGSTOP)
            await_states(observer, name, "unhealthy")
            delays.append(time.monotonic() - started_at)
            server.program.send_signal(signal.SIGCONT)
    return f"{min(delays):.2f} to {max(delays):.2f} s"


def rate(host: Host, method: str, fifth: tuple[float, int]) -> str:
    """Return the request rate of five instances; `fifth` is the last one's (pause, cold). Requests time out in 5 s."""
    with ExitStack() as stack:
        for kind in [_QUICK] * 4 + [fifth]:
            _start(stack, host, "five", "--balance", method)(_SERIAL_SERVER.format(*kind))
        client = taught(_start(stack, host))
        client(f"TIMEOUT = 5; load = Load('five', clients={_CLIENTS})")
        first, both = (client(f"time.sleep({_SECONDS}) or load.answers.count('a')") for _ in range(2))
    return f"{first / _SECONDS:.0f} a second in the first {_SECONDS} s, then {(both - first) / _SECONDS:.0f}"


def main() -> None:
    argparse.ArgumentParser(description=__doc__).parse_args()
    with closing(Hosts(2, lambda person: Path(command()))) as hosts:
        hosts.up()
        for check in ("tcp", "http:/", "cmd:curl -fs http://localhost/"):
            print(f"{check}: passed over after {detection(hosts, check)}", flush=True)
        for method in ("round-robin", "least-connections"):
            for label, fifth in _FIFTH_INSTANCE.items():
                print(f"{method}, the fifth is {label}: {rate(hosts[0], method, fifth)}", flush=True)


if __name__ == "__main__":
    main()
