"""The wire: whole messages however they arrive, descriptors with them, and no harm from anything else."""

import gc
import os
import socket
import struct
from collections.abc import Iterator
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from appswitch.control import wire


@pytest.fixture
def pair() -> Iterator[tuple[socket.socket, socket.socket]]:
    left, right = socket.socketpair()
    with left, right:
        yield left, right


def test_a_message_arrives_with_its_descriptors(pair: tuple[socket.socket, socket.socket]) -> None:
    left, right = pair
    read, write = os.pipe()
    wire.send(left, {"op": "x", "text": "é\udcff"}, [write])
    os.close(write)
    incoming = wire.MessageReader()
    incoming.receive(right)
    whole = incoming.take()
    assert whole is not None
    message, fds = whole
    assert message == {"op": "x", "text": "é\udcff"}
    os.write(fds[0], b"!")
    assert os.read(read, 1) == b"!"
    assert not os.get_inheritable(fds[0])
    for fd in (*fds, read):
        os.close(fd)


@given(st.integers(min_value=1, max_value=50))
def test_a_message_is_assembled_from_pieces(size: int) -> None:
    left, right = socket.socketpair()
    with left, right:
        data = wire.encode({"op": "status", "n": [1, 2, 3]})
        incoming = wire.MessageReader()
        found = []
        for at in range(0, len(data), size):
            left.send(data[at : at + size])
            incoming.receive(right)
            found.append(incoming.take())
        assert found[-1] == ({"op": "status", "n": [1, 2, 3]}, [])
        assert not any(found[:-1])


@pytest.mark.parametrize("body", [b"", b"[]", b"1", b"{", b"\xff\xfe", b'{"a":' + b"[" * 100_000, b"null", b'"text"'])
def test_a_body_that_is_not_an_object_is_malformed(body: bytes) -> None:
    with pytest.raises(wire.MalformedMessage):
        wire.decode(body)


@given(st.binary(max_size=64))
def test_any_bytes_are_taken_or_malformed(data: bytes) -> None:
    left, right = socket.socketpair()
    with left, right:
        left.send(data or b"\0")
        incoming = wire.MessageReader()
        incoming.receive(right)
        try:
            incoming.take()
        except wire.MalformedMessage:
            pass


def test_a_length_beyond_the_limit_is_malformed_at_once(pair: tuple[socket.socket, socket.socket]) -> None:
    left, right = pair
    left.send(struct.pack("!I", wire.REQUEST_LIMIT + 1))
    incoming = wire.MessageReader()
    incoming.receive(right)
    with pytest.raises(wire.MalformedMessage):
        incoming.take()


def test_descriptors_beyond_the_limit_are_refused_and_closed(pair: tuple[socket.socket, socket.socket]) -> None:
    left, right = pair
    incoming = wire.MessageReader()
    gc.collect()  # or what earlier tests have left is closed meanwhile
    before = len(os.listdir("/proc/self/fd"))
    null = os.open("/dev/null", os.O_RDONLY)
    socket.send_fds(left, [b"\0"], [null] * wire.FDS_LIMIT)
    socket.send_fds(left, [b"\0"], [null])
    os.close(null)
    incoming.receive(right)
    with pytest.raises(wire.MalformedMessage):
        incoming.receive(right)
    incoming.close()
    assert len(os.listdir("/proc/self/fd")) == before


def test_a_closed_peer_raises_peer_closed(pair: tuple[socket.socket, socket.socket]) -> None:
    left, right = pair
    left.close()
    with pytest.raises(wire.PeerClosed):
        wire.receive(right)


def test_nothing_is_sent_after_a_request_with_descriptors(
    pair: tuple[socket.socket, socket.socket], monkeypatch: pytest.MonkeyPatch
) -> None:
    """With descriptors the whole message goes in one call: nothing may be sent after it, to a peer that has gone."""
    left, right = pair
    null = os.open("/dev/null", os.O_RDONLY)
    real = wire.send_with_fds

    def send_and_lose_the_peer(*args: Any) -> int:
        sent = real(*args)
        right.close()
        return sent

    monkeypatch.setattr(wire, "send_with_fds", send_and_lose_the_peer)
    wire.send(left, {"op": "attach"}, [null])
    os.close(null)


def test_a_preencoded_json_result_passes_unchanged(pair: tuple[socket.socket, socket.socket]) -> None:
    left, right = pair
    text = '[\n  {"name": "é"}\n]'
    wire.send_all(left, wire.encode_result(text))
    body = wire.receive_body(right)
    assert wire.decode(body) == {"ok": True, "result": [{"name": "é"}]}
    assert wire.result_text(body) == text
    wire.send_all(left, wire.encode({"ok": False, "error": "no"}))
    assert wire.result_text(wire.receive_body(right)) is None
