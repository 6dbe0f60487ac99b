"""Breaks each process of a member in each way.

`make check WHAT=soak` runs this file, and test_secure_health.py has a sample.
"""

import pytest

from system.kernel.using import need_hooks
from system.secure.breakable import REPORT_TIME, RUN_DISK, STATE_DISK, Member
from system.secure.tunnels import IN_KERNEL

ROLES = ("keeper", "supervisor", "worker-0", "relay", "router", "gateway", "api", "compiler", "tracer")


@pytest.fixture
def member(hosts, udp_on):
    need_hooks()
    member = Member(hosts, udp_on)
    member.add_client("kernel")
    member.add_client("ptrace")
    member.await_healthy()
    return member


@pytest.mark.parametrize("way", ["killed", "stopped", "hung", "without_descriptors"])
def test_status_names_each_broken_process(member, way):
    for role in ROLES:
        if (role, way) == ("tracer", "hung"):  # a tracer cannot be pinged: see switch/supervisor/health.py
            continue
        # The compiler exits on any error, and then its successor must serve the requests.
        may_exit = member.await_pid(role) if (role, way) == ("compiler", "without_descriptors") else 0
        with getattr(member, way)(role) as cause:
            seconds = member.await_report(role, cause, or_exit_of=may_exit)
            if (role, way) == ("router", "without_descriptors"):  # its periodic work must outlast the shortage
                member.await_report("cannot maintain the tunnel")
        print(f"{role}, {way}: reported after {seconds:.1f} s")
        assert seconds < REPORT_TIME
        member.await_healthy()


@pytest.mark.parametrize(
    ("way", "disk", "cause"),
    [("full", STATE_DISK, "is full"), ("read_only", STATE_DISK, "is read-only"), ("full", RUN_DISK, "is full")],
)
def test_each_process_restarts_without_a_disk(member, way, disk, cause):
    for role in ROLES[:-1] + (() if IN_KERNEL else ("wireguard-go",)):
        with getattr(member.host, way)(disk):
            member.kill(role)
            assert member.await_report(f"{disk}/appswitch {cause}") < REPORT_TIME
            member.await_requests()
        print(f"{role}, {disk} {cause}: reported, and requests succeed")
        member.await_healthy()
    with getattr(member.host, way)(disk):
        member.host.up("--upgrade")
        member.await_requests()


@pytest.mark.skipif(IN_KERNEL, reason="the kernel's WireGuard has no process")
def test_wireguard_is_replaced_or_named(member):
    with member.killed("wireguard-go"), member.without_descriptors("wireguard-go"):
        member.await_requests()
    member.await_healthy()
    with member.stopped("wireguard-go"):
        print(f"wireguard-go, stopped: reported after {member.await_report('wireguard-go'):.1f} s")
    member.await_healthy()
