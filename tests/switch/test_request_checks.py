"""The edges of requests and messages."""

import socket

import pytest

from appswitch.model.identity import Refusal
from appswitch.switch import wire
from appswitch.switch.registry import check_request


def test_only_a_program_with_a_name_or_address_publishes() -> None:
    wish = {"options": {"expose": ["8080:80"]}}
    for who in ({"name": "web"}, {"ip": "10.0.0.1"}):
        assert check_request(wish | who).options.expose
    with pytest.raises(Refusal, match="without a name"):
        check_request(wish)


def test_a_message_is_skipped_also_when_its_sender_has_died() -> None:
    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    with ours, theirs:
        ours.send(b"never read")
        theirs.send(b"first")
        theirs.send(b"second")
        theirs.close()
        wire.skip(ours)
        assert ours.recv(9) == b"second"
