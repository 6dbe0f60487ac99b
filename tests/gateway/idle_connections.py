"""20,000 idle connections through a gateway. It needs a hard limit of 50,000 open files, so it is a command of its own:

pytest -s tests/gateway/idle_connections.py
"""

import resource
import socket
from contextlib import ExitStack
from pathlib import Path

import pytest

from gateway.edge import exposed
from support.program import DEADLINE, wait_until

COUNT = 20_000


@pytest.mark.timeout(0)
def test_they_take_less_than_300_mib(lab, actor_on):
    resource.setrlimit(resource.RLIMIT_NOFILE, (50_000, 50_000))
    lab.begin(g1=("--gateway", "eth1", "--timings", "wan"), a=("--timings", "wan"))
    server = actor_on(lab.a, "idle", options=exposed(443))
    server("listener, held = listen(80), []")
    server.begin(f"for _ in range({COUNT}): held.append(listener.accept()[0]); held[-1].send(b'!')")
    wait_until(lambda: lab.g1.services("idle") and lab.g1.ask("status")["gateway"]["ports"], lab.g1.describe)
    gateway = Path(f"/proc/{lab.g1.role('gateway')}")
    with ExitStack() as held:

        def connect():
            for _ in range(COUNT):
                assert held.enter_context(socket.create_connection(("10.78.0.1", 443), DEADLINE)).recv(1)

        lab.outside.call(connect)
        assert len(list((gateway / "fd").iterdir())) > 2 * COUNT
        size = int((gateway / "statm").read_text().split()[1]) * resource.getpagesize() >> 20
        print(f"{COUNT} connections: {size} MiB", flush=True)
        assert size < 300
