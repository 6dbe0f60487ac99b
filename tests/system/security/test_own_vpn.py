"""A program that has added a network device, as a VPN does, is told that its TCP connections do not use it."""

import os
import signal
import subprocess

import pytest

from support import modes
from support.internet import Internet, destinations
from support.needs import need
from support.program import wait_until
from system.hosts.conftest import actor_file, actor_on

__all__ = ["actor_file", "actor_on"]

pytestmark = pytest.mark.slow

SITE, SITE6, VPN_SERVER = "203.0.113.7", "2001:db8::7", "203.0.113.94"
WARNING = "has added the network device"
ADD = "ip tuntap add vpn0 mode tun; ip link set vpn0 up"


@pytest.fixture(scope="module")
def internet(appswitch_command):
    if modes.MYSELF.uid != 0:
        pytest.skip("hosts of a test's own need root")
    made = Internet(appswitch_command, mode=modes.MODES[0])
    try:
        made[0].up("--workers", "1")
        for address in (SITE, SITE6):
            made.serve(address, 7)
        yield made
    finally:
        made.close()


def shell(actor, script):
    assert actor(f"__import__('os').system({script!r})") == 0


def warnings_after_connect(actor, address=SITE, port=7):
    actor(f"call('{address}', {port}).close()")
    return actor.program.errors().count(WARNING)


@pytest.mark.parametrize(("address", "generator"), [(SITE, "seccomp"), (SITE6, "seccomp"), (SITE, "ptrace")])
def test_the_next_outside_connect_warns_once_and_only_that_program(internet, actor_on, address, generator):
    program, other = (actor_on(internet[0], options=[f"--generator={generator}"]) for _ in range(2))
    program("listener = listen(80)")
    assert [warnings_after_connect(program, address) for _ in range(3)] == [0] * 3  # the core repeats these
    shell(program, ADD)
    assert warnings_after_connect(program, "127.0.0.1", 80) == 0
    assert warnings_after_connect(other, address) == 0
    assert [warnings_after_connect(program, address) for _ in range(2)] == [1, 1]
    assert f"'vpn0', but its TCP connections, such as this one to {address}," in program.program.errors()


def test_devices_that_are_down_removed_or_the_switchs_own_give_no_warning(internet, actor_on):
    program = actor_on(internet[0])
    shell(program, f"{ADD}; ip link del vpn0; ip tuntap add idle0 mode tun; ip link set as0 txqueuelen 900")
    shell(program, "ip link set lo mtu 60000; ip tuntap add as1 mode tun; ip link set as1 up")
    assert warnings_after_connect(program) == 0
    shell(program, "ip link set idle0 up")
    assert warnings_after_connect(program) == 1


def test_a_new_worker_finds_a_device_that_was_added_earlier(internet, actor_on):
    program, other = (actor_on(internet[0]) for _ in range(2))
    assert warnings_after_connect(other) == 0
    shell(program, ADD)
    internet[0].up("--upgrade")
    assert (warnings_after_connect(program), warnings_after_connect(other)) == (1, 0)


def test_a_device_is_found_although_its_report_was_lost(internet, actor_on):
    program = actor_on(internet[0])
    assert warnings_after_connect(program) == 0
    worker = os.pidfd_open(internet[0].role("worker-0"))
    changes = "".join(f"link set as0 mtu {60000 + number}\n" for number in range(500))
    namespace = ["nsenter", f"--net=/proc/{program.pid}/ns/net"]
    signal.pidfd_send_signal(worker, signal.SIGSTOP)
    try:
        subprocess.run([*namespace, "sh", "-ec", f"ip -batch -; {ADD}"], input=changes, text=True, check=True)
    finally:
        signal.pidfd_send_signal(worker, signal.SIGCONT)
        os.close(worker)
    wait_until(lambda: warnings_after_connect(program), lambda: "the warning")


def test_openvpn(internet, actor_on):
    openvpn, host = need("openvpn"), internet[0]
    common = [openvpn, "--dev", "tun", "--cipher", "none", "--auth", "none", "--disable-dco"]
    internet.add_address(VPN_SERVER)
    server_command = [*internet.outside.enter(), *common, "--local", VPN_SERVER, "--ifconfig", "10.8.0.1", "10.8.0.2"]
    client = [*common, "--remote", VPN_SERVER, "--nobind", "--ifconfig", "10.8.0.2", "10.8.0.1", "--route", SITE]
    with subprocess.Popen(server_command, stdout=subprocess.DEVNULL) as server:
        try:
            program = actor_on(host)
            assert warnings_after_connect(program) == 0
            program(f"import subprocess; vpn = subprocess.Popen({[*client, '--ping', '1']}, stdout=2)")
            wait_until(lambda: "Initialization Sequence Completed" in program.program.errors(), lambda: str(program))
            with internet.capture() as packets:
                program(f"s = socket(AF_INET, SOCK_DGRAM); s.settimeout(TIMEOUT); s.sendto(b'?', ('{SITE}', 7))")
                assert program("len(s.recv(9))") == 1
                assert SITE not in destinations(packets()), "UDP takes the tunnel"
                assert warnings_after_connect(program) == 1
                assert SITE in destinations(packets()), "TCP does not, so the warning is true"
            program("vpn.terminate(); vpn.wait()")
        finally:
            server.terminate()
