"""Messages between a worker and the relay are known by their kind."""

import pytest

from appswitch.model.cluster.relay_messages import RECEIVE_SIZE, Bound, Message, RelayAnswer, WhoListens, decode, encode

MESSAGES = [
    WhoListens(bytes(range(16)), 65535, b"12345678"),
    Bound(7, 2**64 - 1),
    RelayAnswer(b"12345678", False),
]


@pytest.mark.parametrize("message", MESSAGES, ids=lambda message: type(message).__name__)
def test_only_a_whole_message_is_read(message: Message) -> None:
    datagram = encode(message)
    read = decode(datagram[:RECEIVE_SIZE])
    assert (type(read), read) == (type(message), message)
    for damaged in (b"", datagram[:-1], datagram + b"more", b"\x91" + datagram[1:]):
        assert decode(damaged[:RECEIVE_SIZE]) is None
