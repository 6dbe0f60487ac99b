"""Measures one real switch in a cluster of thousands of synthetic members, which a single process plays.

It uses the tests' hosts. `command` gives the path of `appswitch`, as for `Hosts`.
"""

import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from appswitch.table.store import Table
from support import synthetic_members
from support.hosts import Hosts
from support.modes import Person

from ..harness.cpu import process_times
from ..harness.procs import until

Command = Callable[[Person], Path]

_TIMEOUT = 300.0
_POLL_INTERVAL = 0.1


def one_name_seconds(command: Command, hosts: int = 1000) -> float:
    """Return the router's processor time for receiving and writing all rows of hosts that serve the same name as it."""
    with _cluster(command, hosts, with_server=True) as (_, seconds):
        return seconds


def idle_router_percent(command: Command, members: int = 4000, seconds: float = 20.0) -> float:
    """Return the percentage of a core that the router uses while nothing changes."""
    with _cluster(command, members, with_server=False) as (router, _):
        time.sleep(3)  # the member list follows the rows at its next refresh
        before = process_times(router)[0]
        time.sleep(seconds)
        return 100 * (process_times(router)[0] - before) / seconds


@contextmanager
def _cluster(command: Command, count: int, *, with_server: bool) -> Iterator[tuple[int, float]]:
    """Yield the pid of a router that knows `count` synthetic members, and its processor time for learning of them."""
    with closing(Hosts(2, command)) as (real, other):
        real.up("--node-interface", "eth0", "--workers", "1")
        if with_server:
            real.run([sys.executable, "-m", "http.server", "80"], name="web")
            real.wait_service("web")
        router = real.role("router")
        argv = [sys.executable, synthetic_members.__file__, real.token(), other.address, str(count)]
        player = other.start(argv, "members", other.mode.switch_owner, stdin=subprocess.PIPE)
        other.programs.append(player)
        player.wait_output("ready")
        with closing(Table(str(real.run_dir / "table"), readonly=True)) as table:
            vip = table.vip_of("web")

            def is_written() -> bool:
                return len(table.claims(vip)) > count if vip else len(table.hosts()) >= count

            before = process_times(router)[0]
            player.stdin.write(b"\n")
            player.stdin.flush()
            player.wait_output("sent", _TIMEOUT)
            until(is_written, "the rows of all hosts", _TIMEOUT, _POLL_INTERVAL)
            yield router, process_times(router)[0] - before
            assert sum(row["state"] != "failed" for row in table.members().values()) > count, "members have failed"
