"""A tunnel is up exactly when data passes, and says why it is not. `make check WHAT=soak` runs this file."""

import os
import signal
from contextlib import ExitStack
from pathlib import Path

from support.switch import pids_with_environment
from system.secure import using
from system.secure.tunnels import IN_KERNEL, await_tunnel, inner, measuring_every, tunnel_to
from system.secure.using import TUNNEL_PORT


def test_the_faults_are_told_apart(hosts, tmp_path):
    """Each pair of hosts has another fault. The kernel's WireGuard cannot hang, and its hosts have no process."""
    one, two, three, four, dead, *hung = lab = hosts(5 if IN_KERNEL else 6, env=measuring_every(4, tmp_path))
    using.secure(lab)
    two.namespace.drop(f"ip saddr {one.address} udp dport {TUNNEL_PORT}", f"ip saddr {inner(three)}")
    three.namespace.drop(f"ip saddr {one.address} tcp dport {TUNNEL_PORT}", f"ip saddr {four.address} udp length > 500")
    one.namespace.ip(route := f"route add {inner(four)} via {two.address}")
    dead.cut()
    faults = [(one, two, "udp-port"), (two, one, "udp-port"), (one, three, "tcp-port"), (three, two, "firewall")]
    faults += [(three, four, "mtu"), (one, four, "route"), (four, one, "remote-route"), (one, dead, "host")]
    with ExitStack() as stopped:
        for host in hung:
            pids = pids_with_environment(f"APPSWITCH_RUN_DIR={host.run_dir}")
            [daemon] = [pid for pid in pids if Path(f"/proc/{pid}/comm").read_text() == "wireguard-go\n"]
            os.kill(daemon, signal.SIGSTOP)
            stopped.callback(os.kill, daemon, signal.SIGCONT)
            faults += [(host, one, "wireguard"), (one, host, "remote-wireguard")]
        for host, other, fault in faults:
            await_tunnel(host, other, fault=fault, state="up" if fault == "tcp-port" else "down")
        assert tunnel_to(two, four)["state"] == "up"
        for text in (str(one.ask("status")["problems"]), one.control("doctor", status=1).stdout, one.describe()):
            for cause in ("UDP port 7943 is", "TCP port 7943 is", "foreign route on this", "not answer at all"):
                assert cause in text
    one.namespace.ip(route.replace("add", "delete"))
    lab.heal()
    dead.mend()
    for host, other, _ in faults:
        await_tunnel(host, other, state="up", fault=None)
    await_tunnel(three, four, mtu=1420)
    assert "the tunnel to h2 is up again" in one.describe()
