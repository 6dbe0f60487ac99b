"""Which socket filters, and which values of other options, keep a client out."""

import struct

import pytest

from appswitch.model.serving.restricting_values import restricts
from appswitch.model.serving.socket_filter import INSTRUCTION, admits_everybody, reads_addresses

pytestmark = pytest.mark.security

DROP, ADMIT, RETURN_A = (0x06, 0, 0, 0), (0x06, 0, 0, 0xFFFF), (0x16, 0, 0, 0)
FLAGS, LENGTH, SOURCE_PORT, SOURCE_ADDRESS = (
    (0x30, 0, 0, 13),
    (0x80, 0, 0, 0),
    (0x28, 0, 0, 0),
    (0x20, 0, 0, 0xFFF0000C),
)
#: These leave the size of the TCP header in X.
HEADER_SIZE = [(0x30, 0, 0, 12), (0x74, 0, 0, 2), (0x07, 0, 0, 0)]


def code(instructions):
    return b"".join(INSTRUCTION.pack(*each) for each in instructions)


@pytest.mark.parametrize(
    ("instructions", "admits"),
    [
        ([ADMIT], True),
        ([LENGTH, (0x02, 0, 0, 3), (0x00, 0, 0, 0), (0x60, 0, 0, 3), RETURN_A], True),
        ([SOURCE_ADDRESS, (0x15, 0, 1, 7), ADMIT, (0x06, 0, 0, 99)], True),
        ([(0x05, 0, 0, 1), DROP, ADMIT], True),
        ([FLAGS, (0x45, 0, 1, 1), DROP, ADMIT], True),  # it drops a FIN
        ([FLAGS, (0x45, 6, 0, 2), *HEADER_SIZE, LENGTH, (0x2D, 1, 0, 0), DROP, ADMIT], True),  # and a bare ACK
        ([DROP], False),
        ([FLAGS, (0x45, 0, 1, 2), DROP, ADMIT], False),  # it drops a SYN
        ([SOURCE_ADDRESS, (0x15, 0, 1, 7), DROP, ADMIT], False),
        ([SOURCE_PORT, (0x25, 0, 1, 1023), DROP, ADMIT], False),
        ([SOURCE_PORT, RETURN_A], False),
        ([*HEADER_SIZE, (0x50, 0, 0, 0), ADMIT], False),  # a SYN has no data to load
        ([LENGTH], False),
        ([(0x34, 0, 0, 0), ADMIT], False),
    ],
)
def test_filters(instructions, admits):
    assert admits_everybody(code(instructions)) == admits


def test_which_filters_read_addresses():
    loads = (SOURCE_ADDRESS, SOURCE_PORT, FLAGS, LENGTH)
    assert [reads_addresses(code([load, ADMIT])) for load in loads] == [True, True, False, False]


def md5(key):
    return struct.pack("128xBBHi80s", 0, 0, len(key), 0, key)


@pytest.mark.parametrize(
    ("option", "restricting", "harmless"),
    [
        ("IP_MINTTL", [struct.pack("i", 2), b"\xff"], [struct.pack("i", each) for each in (0, 1, -1, 256)]),
        ("TCP_MD5SIG", [md5(b"secret")], [md5(b""), b"\1" * 4]),
        ("TCP_AO_ADD_KEY", [bytes(288)], []),
        ("TCP_AO_INFO", [struct.pack("I44x", 4)], [struct.pack("I44x", 1)]),
        ("IP_XFRM_POLICY", [bytes(168 + 64), bytes(161) + b"\1" + bytes(6)], [bytes(168), b"\1"]),
        ("IP_IPSEC_POLICY", [struct.pack("HHHB9x", 2, 18, 2, 1)], [struct.pack("HHHB9x", 2, 18, 4, 1), b"\1"]),
    ],
)
def test_values(option, restricting, harmless):
    assert [value for value in restricting + harmless if restricts(option, value)] == restricting
