"""The parts of a trace: calls in words, and lines that never wait for their reader."""

import socket
from contextlib import closing

import pytest

from appswitch.linux.arch import NUMBERS
from appswitch.linux.sockets import sockaddr
from appswitch.linux.syscalls.seccomp import Call
from appswitch.model.address import pack
from appswitch.trap.tracing import formatting
from appswitch.trap.tracing.generator import Sink

WEB = sockaddr.encode(socket.AF_INET, pack("100.64.1.2"), 80)
SIX = sockaddr.encode(socket.AF_INET6, pack("2001:db8::1"), 443)


def name_of(address: bytes) -> str | None:
    return "web" if address == pack("100.64.1.2") else None


@pytest.mark.parametrize(
    ("name", "arguments", "given", "written", "text"),
    [
        ("connect", (3, 1, 16), WEB, b"", 'connect(3, 100.64.1.2:80 "web")'),
        ("connect", (3, 1, 28), SIX, b"", "connect(3, [2001:db8::1]:443)"),
        ("connect", (3, 1, 16), bytes(16), b"", "connect(3, AF_UNSPEC)"),
        ("connect", (3, 1, 16), b"\1\0/run/x\0\0", b"", 'connect(3, "/run/x")'),
        ("connect", (3, 1, 16), b"\1\0\0a\nb", b"", 'connect(3, "@a\\nb")'),
        ("connect", (3, 0, 16), b"", b"", "connect(3, ...)"),
        ("connect", (3, 1, 9), WEB[:9], b"", "connect(3, 020000506440010200)"),
        ("bind", (3, 1, 16), WEB, b"", 'bind(3, 100.64.1.2:80 "web")'),
        ("listen", (3, 5), b"", b"", "listen(3, 5)"),
        ("listen", (3, 0xFFFFFFFF), b"", b"", "listen(3, -1)"),
        ("accept", (3, 0, 0), b"", b"", "accept(3)"),
        ("accept", (3, 1, 2), b"", SIX, "accept(3, [2001:db8::1]:443)"),
        ("accept", (3, 1, 2), b"", b"", "accept(3, ...)"),
        ("accept4", (3, 0, 0, 0o2004000), b"", b"", "accept4(3, SOCK_NONBLOCK|SOCK_CLOEXEC)"),
        ("accept4", (3, 0, 0, 0x10), b"", b"", "accept4(3, 0x10)"),
        ("getsockname", (4, 1, 2), b"", WEB, 'getsockname(4, 100.64.1.2:80 "web")'),
        ("setsockopt", (4, 6, 1, 1, 4), b"\1\0\0\0", b"", "setsockopt(4, IPPROTO_TCP, TCP_NODELAY, 1)"),
        ("setsockopt", (4, 1, 2, 1, 4), b"\1\0\0\0", b"", "setsockopt(4, SOL_SOCKET, SO_REUSEADDR, 1)"),
        ("setsockopt", (4, 41, 26, 1, 4), b"\0\0\0\0", b"", "setsockopt(4, IPPROTO_IPV6, IPV6_V6ONLY, 0)"),
        ("setsockopt", (4, 77, 99, 1, 2), b"\1\2", b"", "setsockopt(4, 77, 99, 0102)"),
        ("getsockopt", (4, 1, 4, 1, 2), b"", b"\x6f\0\0\0", "getsockopt(4, SOL_SOCKET, SO_ERROR, 111)"),
        ("ioctl", (4, 0x8912, 1), b"", b"", "ioctl(4, SIOCGIFCONF)"),
        ("epoll_create1", (0o2000000,), b"", b"", "epoll_create1(EPOLL_CLOEXEC)"),
    ],
)
def test_calls_are_formatted_as_text(
    name: str, arguments: tuple[int, ...], given: bytes, written: bytes, text: str
) -> None:
    call = Call(1, 2, 0, NUMBERS[name], 0, 0, *arguments, *([0] * (6 - len(arguments))))
    assert formatting.call_text(call, given, written, name_of) == text


def test_a_slow_writer_loses_lines_and_is_told_how_many() -> None:
    writer, switch = socket.socketpair(type=socket.SOCK_SEQPACKET)
    with closing(Sink(switch.detach())) as sink:
        with writer:
            for number in range(20000):
                sink.write(f"line {number}")
            lost = sink.lost
            assert 0 < lost < 20000
            kept = range(20000 - lost)
            assert [writer.recv(100) for _ in kept] == [b"line %d\n" % number for number in kept]
            sink.write("after\udcff")
            assert writer.recv(100) == b"... %d lines lost\nafter\\udcff\n" % lost
        sink.write("nobody")
        assert sink.lost == 1
