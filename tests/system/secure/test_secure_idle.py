"""Idle tunnels are probed with small packets, which still show when one breaks."""

import pytest

from support.hosts import PATIENCE
from support.program import wait_until
from system.secure import using
from system.secure.tunnels import await_tunnel, measuring_every, transfers
from system.secure.using import TUNNEL_PORT, client, server

pytestmark = pytest.mark.slow


def test_small_probes_find_a_black_hole_and_a_stalled_connection_lowers_the_mtu(hosts, udp_on, tmp_path):
    one, two = lab = hosts(2, env=measuring_every(1e9, tmp_path))
    using.secure(lab)
    server(udp_on, two, "web")
    caller = client(udp_on, one)
    assert transfers(caller, "web")

    with lab.capture() as packets:
        sizes = []

        def last_probes_are_small():
            sizes.extend(len(packet) for packet in packets() if len(packet) > 600)
            return len(sizes) >= 4 and max(sizes[-4:]) < 700

        wait_until(last_probes_are_small, lambda: f"small probes: {sizes}", PATIENCE)

    caller("held = call('web', 80)")
    two.namespace.drop(f"udp dport {TUNNEL_PORT} udp length > 1200")
    caller("held.sendall(bytes(2000))")
    await_tunnel(one, two, state="up", mtu=1152)
    assert caller("len(held.makefile('rb').read(2000))") == 2000

    two.namespace.drop(f"udp dport {TUNNEL_PORT} udp length > 600")
    await_tunnel(one, two, state="down", fault="mtu")


def test_both_hosts_find_a_black_hole_in_one_direction(hosts, tmp_path):
    """The keepalives of `two` still arrive, and so do their tiny answers."""
    one, two = lab = hosts(2, env=measuring_every(2, tmp_path))
    using.secure(lab)
    await_tunnel(two, one, state="up", mtu=1420)
    two.namespace.drop(f"udp dport {TUNNEL_PORT} udp length > 500")
    await_tunnel(one, two, state="down", fault="mtu")
    await_tunnel(two, one, state="down", fault="mtu")
