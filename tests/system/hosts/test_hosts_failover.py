"""A request to a failed host gets a reset once its service runs elsewhere. All other connections stay."""

import socket
from pathlib import Path

import pytest

from support.modes import MODES
from support.program import wait_until
from system.hosts.clusters import NODE, await_members, members
from system.kernel.conftest import kernel_on, udp_on

pytestmark = pytest.mark.slow

__all__ = ["kernel_on", "udp_on"]
POOL = (Path(__file__).with_name("src") / "pool.py").read_text()
#: The kernel gives EPIPE, without a signal, to a thread that is blocked in recv() at that moment.
RESET = ("ECONNRESET", "EPIPE")


def pooled(start, host, name=None, **keywords):
    actor = start(host, name, **keywords)
    actor(POOL)
    return actor


@pytest.mark.parametrize("owner", MODES[:2], ids=str)
def test_only_requests_with_a_live_instance_are_reset(hosts, actor_on, kernel_on, owner):
    doomed, quick, off = lab = hosts(3, mode=owner)
    doomed.up(*NODE)
    quick.up("--join", doomed.token(), "--timings=local", "--failover-grace=1s")
    off.up("--join", doomed.token(), "--timings=local", "--failover-grace=off")
    await_members(list(lab))
    primary = pooled(actor_on, doomed, "db", options=["--hostname=db-1"])
    primary("listeners = {port: serve_pool(listen(port)) for port in (80, 81, 82)}")
    for host in (quick, off):
        host.wait_service("db", count=3)
    client = pooled(actor_on, quick)
    sibling = pooled(kernel_on if owner is MODES[0] else actor_on, quick, "db")
    patient = pooled(actor_on, off)
    client("idle, busy, only, reloaded = call('db', 80), call('db', 80), call('db', 81), call('db-1', 82)")
    sibling("busy = call('127.0.0.1', 80); request(busy)")
    patient("busy = call('db', 80); request(busy)")
    assert client("list(map(request, (idle, busy, only, reloaded)))") == ["?"] * 4
    client("hide_descriptors()")
    primary("listeners[82].shutdown(SHUT_RDWR); listeners[82].close()")
    wait_until(lambda: not doomed.services("db", 82) and not quick.services("db", 82), quick.describe)

    with (
        doomed.namespace.call(lambda: socket.create_server(("", 80))),
        quick.namespace.call(lambda: socket.create_connection((doomed.ipv4, 80))) as native,
    ):
        doomed.cut()
        native.send(b"?")
        client("only.send(b'?'), reloaded.send(b'?')")
        patient("busy.send(b'?')")
        pooled(actor_on, off, "db")("standby = serve_pool(listen(80)), serve_pool(listen(82))")
        for host in (quick, off):
            wait_until(lambda host=host: members(host, "failed"), host.describe)
        sibling.begin("outcome_of(lambda: request(busy))")
        assert client.errno("request(busy)") in RESET
        assert client.errno("reloaded.recv(1)") in RESET
        assert sibling.end() in RESET
        assert client("is_waiting(only)")
        assert patient("is_waiting(busy)")
        assert native.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR) == 0
    assert patient("request(call('db', 80))") == "?"
    doomed.mend()
    assert client("request(idle)") == "?"
