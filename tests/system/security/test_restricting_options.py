"""A socket option that restricts a program's TCP peers holds, or else a call fails."""

import pytest

pytestmark = pytest.mark.slow

SETTERS = """
def attach(sock, *instructions, name=26):
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *each) for each in instructions))
    sock.setsockopt(SOL_SOCKET, name, struct.pack("HP", len(instructions), ctypes.addressof(code)))

def sign(sock, key):
    address = struct.pack("H2x4s120x", AF_INET, inet_aton("127.0.0.1"))
    sock.setsockopt(IPPROTO_TCP, 14, address + struct.pack("BBHi80s", 0, 0, len(key), 0, key))

DROP, ADMIT = (6, 0, 0, 0), (6, 0, 0, 0xFFFF)
SOURCE_ADDRESS = (0x20, 0, 0, 0xFFF0000C)
"""


@pytest.fixture
def program(actor):
    started = actor("bgp", options=["--transport", "tcp"])
    started(SETTERS)
    return started


def test_a_restriction_fails_on_either_side_and_is_explained(program):
    program("l = listen(80); connected = call('localhost', 80)")
    for sock in ("socket()", "l"):
        assert program.errno(f"attach({sock}, DROP)") == "ENOPROTOOPT"
        assert program.errno(f"sign({sock}, b'secret')") == "ENOPROTOOPT"
    assert program.errno("sign(connected, b'secret')") == "ENOPROTOOPT"
    assert program.errno("attach(connected, SOURCE_ADDRESS, (0x15, 0, 1, 0x64400001), DROP, ADMIT)") == "ENOPROTOOPT"
    assert program.errno("l.setsockopt(IPPROTO_IP, 21, 255)") == "ENOPROTOOPT"
    for family, option in (("AF_INET", "IPPROTO_IP, 21"), ("AF_INET6", "IPPROTO_IPV6, 73")):
        program(f"s = socket({family}); s.setsockopt({option}, 2)")
        assert program.errno("s.listen()") == "ENOTSUP"
    program("s = socket(); s.setsockopt(IPPROTO_IP, 21, 2)")
    assert program.errno("s.connect(('127.0.0.1', 80))") == "ENOTSUP"
    errors = program.program.errors()
    counts = [errors.count(f"cannot enforce {name} ") for name in ("a socket filter", "TCP_MD5SIG", "IP_MINTTL")]
    assert counts == [1, 1, 3]


def test_what_admits_everybody_or_only_tunes_stops_no_server(shared, program):
    program("l = socket(); l.setsockopt(SOL_SOCKET, SO_REUSEPORT, 1); l.bind(('', 80))")
    program("l.setsockopt(IPPROTO_IP, 21, 1); attach(l, DROP, name=51)")
    if shared.mode.program_owner.uid == 0:  # newer kernels let only root attach a filter to a TCP socket
        program("attach(l, ADMIT)")
    program("l.listen(); l.setsockopt(IPPROTO_IP, 21, 0); attach(l, DROP, name=51)")
    program("attach(l, (0x30, 0, 0, 13), (0x45, 0, 1, 1), DROP, ADMIT)")  # it drops only a FIN
    program("attach(socket(AF_INET, SOCK_DGRAM), DROP); greet(l, 'hello')")
    assert program("outcome('localhost', 80)") == "hello"
    assert program.program.errors() == ""
