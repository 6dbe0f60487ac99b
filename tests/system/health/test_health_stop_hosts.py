"""The real ports of a program that outlives its stop."""

import socket

import pytest

from support import modes
from support.hosts import real_address
from support.program import DEADLINE, wait_until
from system.health.pools import await_states, restart

pytestmark = pytest.mark.extended


@pytest.mark.parametrize("mode", [mode for mode in modes.possible() if mode.name != "user-root"], ids=str)
def test_real_ports_refuse_connections_until_undrain(hosts, actor_on, mode):
    here, there = hosts(2, mode=mode)
    here.up("--node-interface", "eth0", "--workers", "1")
    server = actor_on(here, "stubborn")
    server("import signal; signal.signal(signal.SIGTERM, signal.SIG_IGN); l = listen(80)")

    def connects():
        address = real_address(here.services("stubborn")[0])
        try:
            there.namespace.call(lambda: socket.create_connection(address, DEADLINE)).close()
        except ConnectionRefusedError:
            return False
        return True

    assert connects()
    here.control("stop", "stubborn", "--drain=0", "--timeout=0", status=1)
    await_states(here, "stubborn", "stopping", reason="it got SIGTERM")
    wait_until(lambda: not connects(), here.describe)
    restart(here, "worker-0")
    server("l.getsockname()")  # the new worker has attached it
    assert not connects()
    here.cli("undrain", "stubborn")
    wait_until(connects, here.describe)
