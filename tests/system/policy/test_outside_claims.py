"""Root's switch says so when an ordinary user's program hides a real address, and a policy prevents that.

That takes an address in the virtual range, because any other serves only the program's own user.
"""

import os
import signal
from pathlib import Path

import pytest

from support import modes
from support.launcher import launcher_of, with_compiled_parts, without_python
from support.policies import ALLOWED, SERVE, apply, for_a_shared_switch, outcome, owner
from support.program import wait_until
from system.policy.fixtures import SHARED

pytestmark = [
    pytest.mark.slow,
    pytest.mark.same_without_core,
    pytest.mark.not_in(
        "user", "owners", "restart", reason="starts root's switch in a mount namespace, with owners of its own"
    ),
    pytest.mark.not_in("secure", reason="has one host"),
]

#: Runs a command with its own /run/systemd/resolve, so that a test can change the host's resolvers.
WITH_OWN_RUN = 'mount -t tmpfs -o mode=755 tmpfs /run && mkdir -p /run/systemd/resolve && exec "$0" "$@"'


@pytest.fixture
def host(hosts, appswitch_command):
    """Root's shared switch, on a host with a network and a resolver in the virtual range, and a default route."""
    [host] = hosts(1, mode=SHARED)
    host.namespace.ip_batch("route replace default via 10.77.0.254", "address add 100.77.0.1/24 dev eth0")
    up = [
        str(appswitch_command(modes.MYSELF)),
        "up",
        *SHARED.up_options,
        "--resolver=100.99.0.53",
        "--range=100.64.0.0/10",
    ]
    assert host.start(["unshare", "-m", "sh", "-c", WITH_OWN_RUN, *up], "up", modes.MYSELF).wait() == 0
    return host


def about(address):
    return f"user {modes.ORDINARY.uid} has the address {address},"


def start(host, address):
    program = host.run(["sh", "-c", "echo started; exec sleep 600"], ip=address)
    program.wait_output("started")
    return program


def times_logged(host, address):
    return (host.run_dir / "switch.log").read_text().count(about(address))


def await_logged(host, address, count=1):
    wait_until(lambda: times_logged(host, address) == count, lambda: f"warning {count} about {address}")
    assert about(address) in str(host.ask("status")["warnings"])


def test_run_the_log_status_and_doctor_warn_and_keep_their_exit_codes(host):
    assert start(host, "100.88.0.1").errors() == ""
    assert host.check(["true"], ip="100.77.0.9", user=modes.MYSELF, status=0).stderr == ""
    assert "only programs of user" in start(host, "10.77.0.10").errors()
    assert host.ask("status")["warnings"] == []
    exit_codes = {command: host.control(command).returncode for command in ("status", "doctor")}

    addresses = ("100.77.0.10", "100.77.0.1", "100.99.0.53")
    for address in addresses:
        assert about(address) in start(host, address).errors()
        await_logged(host, address)
    for command, exit_code in exit_codes.items():
        output = " ".join(host.control(command, status=exit_code).stdout.split())
        assert all(about(address) in output for address in addresses)
    assert about("100.77.0.11") in host.check(["true"], ip="::ffff:100.77.0.11", status=0).stderr


@with_compiled_parts
def test_the_launcher_warns(host, appswitch_command):
    launcher = launcher_of(appswitch_command(modes.ORDINARY))
    program = host.start(without_python(launcher, "--ip=100.77.0.10", "--", "echo", "started"), "run", modes.ORDINARY)
    assert (program.wait(), program.output()) == (0, "started\n")
    assert about("100.77.0.10") in program.errors()


def test_an_application_warns(host):
    (host.work / "app.toml").write_text('name = "mock"\nip = "100.77.0.10"\n[step]\nonce = "true"')
    state = {"XDG_STATE_HOME": str(host.work)}
    assert about("100.77.0.10") in host.control("app", "up", user=modes.ORDINARY, env=state, status=0).stdout


def test_the_warning_follows_routes_resolvers_and_owners(host):
    for address in ("100.88.0.1", "100.66.0.1", "100.99.0.54"):
        assert start(host, address).errors() == ""
    host.namespace.ip("address add 100.88.0.2/24 dev eth0")
    await_logged(host, "100.88.0.1")
    host.namespace.ip("route add 100.66.0.0/16 dev eth0")
    await_logged(host, "100.66.0.1")

    apply(host, owner("ip = '100.77.0.0/24'", f"user = {modes.ORDINARY.uid}"))
    assert start(host, "100.77.0.10").errors() == ""
    apply(host, owner("ip = '100.88.0.0/24'", "user = 'root'") + owner("ip = '100.66.0.1'", "host = '*'"))
    await_logged(host, "100.77.0.10")
    assert len(host.ask("status")["warnings"]) == 1

    os.kill(host.role("supervisor"), signal.SIGKILL)
    await_logged(host, "100.77.0.10", 2)
    Path(f"/proc/{host.role('supervisor')}/root/run/systemd/resolve/resolv.conf").write_text("nameserver 100.99.0.54")
    await_logged(host, "100.99.0.54")
    assert times_logged(host, "100.77.0.10") == 2


def test_status_warns_of_a_program_of_another_host(hosts):
    first, second = cluster = hosts(2, mode=SHARED)
    cluster.up()
    first.namespace.ip("route add 100.88.0.0/24 dev eth0")
    start(second, "100.88.0.1")
    [warning] = wait_until(lambda: first.ask("status")["warnings"], lambda: "a warning")
    assert f"on host {second.ask('status')['cluster']['name']} has the address 100.88.0.1," in warning


def test_the_manuals_policy_reserves_outside_addresses_and_names(host, udp_on):
    host.check(["true"], name="packages.example.org", ip="10.77.0.10", status=0)
    assert "warning" not in apply(host, for_a_shared_switch()).stderr
    for options in (
        "--ip=10.77.0.10",
        "--ip=2001:db8::1",
        "--name=packages.example.org",
        "--name=intranet",
        "--name=web --hostname=packages.example.org",
        "--name=intranet.myapp --tag=compose.project=myapp",
    ):
        assert "reserves for user root" in host.check(["true"], options=options.split(), status=125).stderr
    host.check(["true"], name="packages.example.org", ip="10.77.0.10", user=modes.MYSELF, status=0)

    client = udp_on(host)
    for name in ("web", "fix.myapp"):
        udp_on(host, name)(SERVE)
        assert outcome(client, name) == ALLOWED
    assert outcome(client, "instances.web") == ALLOWED
