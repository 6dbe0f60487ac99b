"""What the filter decides by itself, by running its instructions: for every call table, family and flag."""

import errno
import itertools
import re
import socket
import subprocess

import pytest

from appswitch.features.containers.runtime import init, profile
from appswitch.launch import filter
from appswitch.launch.filter_32_bits import TABLE
from appswitch.linux.arch import AUDIT_ARCH, NUMBERS
from appswitch.linux.bpf.classic import ALLOW, ERRNO, NOTIFY
from support.needs import need
from system.security.filters import run

FOREIGN_ARCHES = (0x40000003, 0x40000028, 0xC000003E ^ 0xC00000B7 ^ AUDIT_ARCH, 0)
"""i386, arm, whichever of x86-64 and aarch64 this is not, none."""


def test_a_foreign_call_table_is_unavailable() -> None:
    for number, arch in itertools.product(range(600), set(FOREIGN_ARCHES) - {TABLE.arch}):
        assert run(number, 2, 1, arch=arch) == ERRNO | errno.ENOSYS


@pytest.mark.x86_64
def test_a_32_bit_program_has_none_of_the_calls_that_are_trapped_or_guarded() -> None:
    header = subprocess.check_output([need("gcc"), "-E", "-dM", "-"], input="#include <asm/unistd_32.h>", text=True)
    numbers = {name: int(number) for name, number in re.findall(r"__NR_(\w+) (\d+)", header)}
    assert numbers["seccomp"] == TABLE.seccomp
    refused = {*filter.TRAPPED, "getsockopt", "setsockopt", "sendto", "sendmsg", "sendmmsg", "setns", "socketcall"}
    for name, number in numbers.items():
        is_refused = (name in refused and not name.startswith("epoll")) or name.startswith("io_uring")
        wanted = NOTIFY if name == "socket" else ERRNO | errno.ENOSYS if is_refused else ALLOW
        assert run(number, 2, 1, arch=TABLE.arch) == wanted, name
    allowed = [each for each in range(22) if run(numbers["socketcall"], each, arch=TABLE.arch) == ALLOW]
    assert allowed == [8, 10, 12, 13, 17, 19]  # socketpair, recv, recvfrom, shutdown, recvmsg, recvmmsg
    for request in (0x890B, 0x894C, 0x8BFF):
        assert run(numbers["ioctl"], 3, request, arch=TABLE.arch) == ERRNO | errno.ENOSYS
    for name in ("unshare", "seccomp", "landlock_restrict_self"):
        marked = numbers[name], 0, 0, 0, 0, 0, profile.MARK
        assert run(*marked, arch=TABLE.arch, code=init.seccomp_filter()) == ERRNO | errno.EPERM


def test_a_containers_raw_sockets_send_only_icmp() -> None:
    code = init.seccomp_filter()
    for family, protocol in itertools.product((socket.AF_INET, socket.AF_INET6), range(263)):
        answer = run(NUMBERS["socket"], family, socket.SOCK_RAW, protocol, code=code)
        assert answer == (ALLOW if protocol in (1, 58) else ERRNO | errno.EPERM)
    for level, option in ((0, 3), (41, 36), (255, 36)):  # IP_HDRINCL and IPV6_HDRINCL
        assert run(NUMBERS["setsockopt"], 3, level, option, code=code) == ERRNO | errno.EPERM
    assert run(NUMBERS["setsockopt"], 3, 0, socket.IP_TTL, code=code) == NOTIFY


def test_the_raw_sockets_of_roots_programs_send_only_icmp() -> None:
    code = filter.build(raw_icmp=True)
    for family, protocol in itertools.product((socket.AF_INET, socket.AF_INET6), range(263)):
        answer = run(NUMBERS["socket"], family, socket.SOCK_RAW, protocol, code=code)
        assert answer == (ALLOW if protocol in (1, 58) else ERRNO | errno.EPERM)
    for level, option in ((0, 3), (41, 36), (255, 36)):  # IP_HDRINCL and IPV6_HDRINCL
        assert run(NUMBERS["setsockopt"], 3, level, option, code=code) == ERRNO | errno.ENOPROTOOPT


@pytest.mark.x86_64
def test_x32_is_unavailable() -> None:
    for number in (*range(600), 0x3FFFFFFF, 0x7FFFFFFF, 0xBFFFFFFF):
        assert run(0x40000000 | number, 2, 1) == ERRNO | errno.ENOSYS
    assert run(NUMBERS["connect"]) == NOTIFY


def test_io_uring_is_unavailable() -> None:
    assert run(NUMBERS["io_uring_setup"]) == NOTIFY  # the worker refuses it, and tells `inspect`
    for name in ("enter", "register"):
        assert run(NUMBERS[f"io_uring_{name}"]) == ERRNO | errno.ENOSYS


def test_sockets_are_tcp_udp_or_local() -> None:
    local = {socket.AF_UNIX, socket.AF_NETLINK, 38}  # AF_ALG
    for family, kind, protocol in itertools.product((*range(64), -1), range(16), (0, 1, 6, 17, 132, 255, 262)):
        inet = family in (socket.AF_INET, socket.AF_INET6)
        allowed = (family in local and kind < 11) or (inet and (kind == 2 or (kind == 1 and protocol in (0, 6))))
        for flags, above in ((0, 0), (socket.SOCK_CLOEXEC | socket.SOCK_NONBLOCK, 1 << 32)):
            answer = run(NUMBERS["socket"], above | family, above | kind | flags, above | protocol)
            assert (answer == ALLOW) == allowed, (family, kind, protocol)
            assert allowed or answer & 0xFFFF0000 == ERRNO


def test_data_cannot_be_sent_with_a_connect() -> None:
    for name, flags in (("sendto", 3), ("sendmsg", 2), ("sendmmsg", 3)):
        arguments = [5, 6, 7, 8, 9, 10]
        for others in (0, 0x4000, 0x7FFFFFFF & ~filter.MSG_FASTOPEN, 1 << 32):
            arguments[flags] = others
            assert run(NUMBERS[name], *arguments) == ALLOW
            arguments[flags] = others | filter.MSG_FASTOPEN
            assert run(NUMBERS[name], *arguments) == ERRNO | errno.EOPNOTSUPP


def test_no_way_to_another_network_namespace() -> None:
    for flags in (0, 0x40000000, 0x40000000 | 0x00020000, 0x7FFFFFFF, 1 << 32):
        assert run(NUMBERS["setns"], 3, flags) == ERRNO | errno.EPERM
    assert run(NUMBERS["setns"], 3, 0x00020000) == ALLOW  # a mount namespace


def test_questions_about_interfaces_are_trapped() -> None:
    for request in range(0x890B, 0x8C00):
        assert run(NUMBERS["ioctl"], 3, request) == run(NUMBERS["ioctl"], 3, 1 << 32 | request) == NOTIFY
    for request in (0x5401, 0x5421, 0x8904, 0x8905, 0x8906, 0x8C00):  # terminals, FIONBIO, sockets' own
        assert run(NUMBERS["ioctl"], 3, request) == ALLOW
