"""The server name in a TLS ClientHello."""

from appswitch.model.apps.opening_http import MAX_HEAD, BadRequest
from appswitch.model.apps.opening_tls import begins_hello, host_of
from support.client_hello import client_hello

HELLO = client_hello("Fix-Shop.localhost")


def outcome(data):
    try:
        return host_of(data)
    except BadRequest as error:
        return type(error).__name__


def test_the_name_does_not_depend_on_segments_or_records():
    records = b"".join(HELLO[:3] + b"\0\1" + bytes([byte]) for byte in HELLO[5:])
    assert outcome(HELLO) == outcome(records) == outcome(HELLO + b"\x17 early data") == "fix-shop.localhost"
    assert {(begins_hello(HELLO[:end]), outcome(HELLO[:end])) for end in range(1, len(HELLO))} == {(True, None)}
    assert outcome(records[:-1]) is None
    assert outcome(client_hello(None)) == "NoHost"
    assert not any(map(begins_hello, (b"", b"GET", b"\x16\0", b"\x16\3\1\0\5\2")))


def test_bad_input_is_refused():
    for data in (
        HELLO.replace(b"Fix-", b"\xff\n<\0"),
        HELLO.replace(b"\0\x12Fix-", b"\xff\xffFix-"),
        b"\x16\3\1\0\4\1\0\0\0",
        b"\x16\3\1\0\0\1",
        b"\x16\3\1\0\1\1\x17\3\1\0\1",
        b"\x16\3\1\xff\xff\1\xff\xff\xff".ljust(MAX_HEAD),
    ):
        assert outcome(data) == "BadRequest", data
    for index in range(len(HELLO)):
        outcome(HELLO[:index] + b"\xff" + HELLO[index + 1 :])  # raises nothing else
