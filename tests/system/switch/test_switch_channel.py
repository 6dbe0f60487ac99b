"""Messages between the switch's processes, including those that released versions send during an upgrade."""

import json
import os
import socket

import pytest

from appswitch.control.channel import codec, messages
from appswitch.model.containers.container import Attachment, Container
from appswitch.model.identity import Identity
from appswitch.model.options.exposure import PublishedSocket


def test_values_and_descriptors_arrive_under_their_names():
    values = {
        "number": 7,
        "identity": Identity("web", bytes(range(16)), (("team", "é\udcff"),), 1000),
        "options": {"weight": 2},
        "again": False,
        "places": [PublishedSocket("::", 8080, 80)],
        "container": Container(
            "id", "pod", "", None, ["192.0.2.1"], 7, [Attachment("172.18.0.2", 16, "back")], detours=["chosen"]
        )._replace(
            down_addresses=[],
            search_domains=["corp.example"],
            engine_domains=[],
            extra_hosts=[["db", "192.0.2.2"]],
            engine_names=[],
            link_aliases=[],
        ),
        "acceptors": [],
        "trace": None,
    }
    fds = {name: os.memfd_create(name) for name in ("listener", "diag", "runner", "engine")}
    port = os.memfd_create("port")
    left, right = socket.socketpair(type=socket.SOCK_SEQPACKET)
    with left, right:
        codec.send(left, messages.AttachProgram(**values, **fds, ports=[port]))
        received = codec.receive(right)
    assert {name: getattr(received, name) for name in values} == values
    for sent, copy in [(port, *received.ports), *((fd, getattr(received, name)) for name, fd in fds.items())]:
        assert os.path.sameopenfile(sent, copy)
        os.close(sent)
        os.close(copy)


@pytest.mark.parametrize(
    ("released", "message"),
    [
        ({"op": "put", "key": "k", "document": {"fds": 1}}, messages.Put("k", {"fds": 1}, [900, 901])),
        ({"op": "drop", "key": "k", "answer": True}, messages.DropEntry("k", True)),
        ({"op": "dropped", "key": "k"}, messages.Dropped("k")),
        ({"op": "over"}, messages.Down()),
        ({"op": "succeeded"}, messages.Upgraded()),
        ({"op": "refused", "reason": "r"}, messages.UpgradeRefused("r")),
        ({"op": "keep", "key": "k", "number": 3}, messages.Keep("k", [900, 901], 3)),
        ({"op": "forget", "key": "k"}, messages.Forget("k")),
        ({"op": "alarm"}, messages.Alarm([900])),
        ({"op": "attached", "number": 3}, messages.Attached(3)),
        ({"op": "tagged", "request": 3}, messages.Applied(3)),
        ({"op": "node"}, messages.NodeApplied()),
        ({"op": "renew"}, messages.Renew()),
    ],
)
def test_stable_messages_have_their_released_form(released, message):
    data, fds = codec.encode(message)
    assert json.loads(data) == released
    decoded = codec.decode(json.dumps(released | {"from_a_later_version": 1}).encode(), fds)
    assert (type(decoded), vars(decoded)) == (type(message), vars(message))


@pytest.mark.parametrize(
    ("data", "error"),
    [
        (b"{", codec.InvalidMessage),
        (b"[]", codec.InvalidMessage),
        (b'{"op": "unknown"}', codec.InvalidMessage),
        (b'{"op": "keep"}', codec.InvalidMessage),
        (b'{"op": "keep", "key": "k", "number": "3"}', codec.InvalidMessage),
        (codec.encode(messages.AttachDevice(1, "tun", [], device=900, route=901))[0], codec.MissingDescriptors),
    ],
)
def test_an_invalid_message_leaks_no_descriptor(data, error):
    fd = os.memfd_create("test")
    with pytest.raises(error):
        codec.decode(data, [fd])
    assert not os.path.lexists(f"/proc/self/fd/{fd}")


def test_a_message_may_be_longer_than_a_packet():
    document = {"egress_allow": "example.test " * 70_000}
    left, right = socket.socketpair(type=socket.SOCK_SEQPACKET)
    with left, right:
        codec.send(left, messages.Put("k", document, [left.fileno()]))
        received = codec.receive(right)
        [copy] = received.fds
        assert (received.document, os.path.sameopenfile(copy, left.fileno())) == (document, True)
        os.close(copy)
