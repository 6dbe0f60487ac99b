"""What a member says in Serf's words, and makes of what it hears."""

import base64
import contextlib
from typing import Any

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from appswitch.cluster.gossip import serf
from appswitch.cluster.gossip.refused import Rejected
from appswitch.cluster.gossip.serf import (
    ACK,
    JOIN,
    KEY_REQUEST,
    LEAVE,
    NO_BROADCAST,
    PUSH_PULL,
    QUERY,
    RELAY,
    RESPONSE,
    USER_EVENT,
    Broadcast,
    Respond,
    SerfProtocol,
    pack,
)

from .messages import COUNTERS

OLD, NEW = bytes(16), bytes(range(16))
ASKER = ("10.0.0.9", 7946)
HERE = {"Addr": bytes([10, 0, 0, 9]), "Port": 7946}


def talk(*keys: bytes) -> SerfProtocol:
    return SerfProtocol("host", {"role": "appswitch"}, keys)


def fields(payload: bytes) -> dict[str, Any]:
    found: dict[str, Any] = msgpack.unpackb(payload[1:], raw=False, unicode_errors="surrogateescape")
    return found


def query(name: str = "q", **others: Any) -> bytes:
    given = {"LTime": 3, "ID": 7, **HERE, "Filters": [], "Flags": ACK, "Name": name, "Payload": b""}
    return pack(QUERY, **(given | others))


def answers(found: list[serf.Action]) -> list[dict[str, Any]]:
    assert all(one.to == ASKER for one in found if isinstance(one, Respond))
    return [fields(one.payload) for one in found if isinstance(one, Respond)]


def test_join_and_leave_use_a_later_lamport_time_than_any_seen() -> None:
    one = talk()
    first = fields(one.join().payload)
    assert first == {"LTime": 1, "Node": "host"}
    assert one.merge(pack(PUSH_PULL, LTime=40, StatusLTimes={"x": 3}, LeftMembers=["x"], Events=None)) == []
    one.on_message(pack(JOIN, LTime=50, Node="other"), 0.0)
    assert fields(one.join().payload)["LTime"] == 51
    state = fields(one.state())
    assert state["StatusLTimes"] == {"host": 51}
    assert state["LTime"] == 52
    gone = one.leave()
    assert gone.payload[0] == LEAVE
    assert fields(gone.payload) == {"LTime": 52, "Node": "host", "Prune": False}


def test_a_false_leave_is_refuted_until_the_member_really_leaves() -> None:
    one = talk()
    said = pack(LEAVE, LTime=9, Node="host")
    [passed_on, denial] = one.on_message(said, 0.0)
    assert passed_on == Broadcast(said, relay=True)
    assert isinstance(denial, Broadcast)
    assert (denial.payload[0], fields(denial.payload)["LTime"]) == (JOIN, 10)
    [denial] = one.merge(pack(PUSH_PULL, LTime=20, LeftMembers=["other", "host"]))
    assert isinstance(denial, Broadcast)
    assert fields(denial.payload)["LTime"] == 20
    one.leave()
    assert one.merge(pack(PUSH_PULL, LTime=30, LeftMembers=["host"])) == []


def test_only_new_broadcasts_are_forwarded() -> None:
    one = talk()
    event = pack(USER_EVENT, LTime=5, Name="deploy", Payload=b"x", CC=False)
    assert one.on_message(event, 0.0) == [Broadcast(event, relay=True)]
    assert one.on_message(event, 59.0) == []
    assert one.on_message(event, 61.0) == [Broadcast(event, relay=True)], "forgotten"
    assert fields(one.state())["EventLTime"] == 6
    assert one.on_message(pack(RESPONSE, LTime=1, ID=1), 0.0) == []
    assert one.on_message(b"", 0.0) == []
    assert one.on_message(b"\x94of ours", 0.0) == []


def test_messages_beyond_the_deduplication_capacity_are_not_forwarded() -> None:
    one = talk()
    for number in range(4096):
        assert one.on_message(pack(USER_EVENT, LTime=number, Name="flood"), 0.0)
    with pytest.raises(Rejected) as refused:
        one.on_message(pack(USER_EVENT, LTime=5000, Name="flood"), 0.0)
    assert refused.value.reason == "full"
    assert one.on_message(pack(USER_EVENT, LTime=1, Name="later"), 61.0)


def test_queries_are_acknowledged_and_forwarded_according_to_their_flags() -> None:
    one = talk()
    [passed_on, _] = found = one.on_message(query(), 0.0)
    assert passed_on == Broadcast(query(), relay=True)
    assert answers(found) == [{"LTime": 3, "ID": 7, "From": "host", "Flags": ACK, "Payload": ""}]
    assert one.on_message(query(Flags=0), 0.0) == [Broadcast(query(Flags=0), relay=True)]
    assert len(one.on_message(query(Flags=ACK | NO_BROADCAST), 0.0)) == 1


def node_filter(*names: str) -> bytes:
    return b"\x00" + bytes(msgpack.packb(names, use_bin_type=False))


def tag_filter(tag: str, pattern: str) -> bytes:
    return b"\x01" + bytes(msgpack.packb({"Tag": tag, "Expr": pattern}, use_bin_type=False))


@pytest.mark.parametrize(
    ("which", "meant"),
    [
        ([node_filter("other", "host")], True),
        ([node_filter("other")], False),
        ([tag_filter("role", "appswitch")], True),
        ([tag_filter("role", "^app")], True),
        ([tag_filter("role", "^switch")], False),
        ([tag_filter("role", "switch$")], True),
        ([tag_filter("role", "(a+)+$")], False),  # one that may never end
        ([tag_filter("none", "x")], False),
        ([tag_filter("role", "app"), node_filter("other")], False),
        ([b""], False),
        ([b"\x02"], False),
        ([b"\x01\x01"], False),
        (["text"], False),
        ([5], False),
    ],
)
def test_filters(which: list[object], meant: bool) -> None:
    assert bool(answers(talk().on_message(query(Filters=which), 0.0))) == meant


def change(one: SerfProtocol, what: str, key: bytes) -> dict[str, Any]:
    asked = query(f"_serf_{what}-key{'s' * (what == 'list')}", Flags=0, Payload=pack(KEY_REQUEST, Key=key))
    found = one.on_message(asked, 0.0)
    [answer] = [fields(one.payload) for one in found if isinstance(one, Respond)]
    payload = answer["Payload"].encode(errors="surrogateescape")
    assert payload[0] == serf.KEY_RESPONSE
    rekeyed = [one.keys for one in found if isinstance(one, serf.Rekey)]
    told = fields(payload)
    assert told["Keys"] == [base64.b64encode(key).decode() for key in one.keys]
    return {"ok": told["Result"], "rekeyed": rekeyed, "message": told["Message"]}


def test_keys_are_changed_as_serf_does() -> None:
    one = talk(OLD)
    assert change(one, "install", NEW) == {"ok": True, "rekeyed": [(OLD, NEW)], "message": ""}
    assert change(one, "use", NEW) == {"ok": True, "rekeyed": [(NEW, OLD)], "message": ""}
    assert not change(one, "remove", NEW)["ok"]
    assert change(one, "remove", OLD) == {"ok": True, "rekeyed": [(NEW,)], "message": ""}
    assert change(one, "list", b"") == {"ok": True, "rekeyed": [], "message": ""}
    assert not change(one, "use", OLD)["ok"]
    assert not change(one, "install", b"short")["ok"]
    for number in range(1, 8):
        assert change(one, "install", bytes([number] * 16))["ok"]
    assert change(one, "install", bytes(32))["message"] == "too many keys"
    assert "encryption not enabled" in change(talk(), "install", NEW)["message"]


def test_a_full_key_ring_accepts_a_key_that_it_already_has() -> None:
    keys = [bytes([number] * 16) for number in range(serf.MAX_KEYS)]
    assert change(talk(*keys), "install", keys[-1]) == {"ok": True, "rekeyed": [], "message": ""}


def test_only_responses_are_relayed() -> None:
    one, answer = talk(OLD), pack(RESPONSE, LTime=1, ID=2)
    head = pack(RELAY, DestAddr={"IP": HERE["Addr"], "Port": 7946, "Zone": ""})
    assert one.on_message(head + answer, 0.0) == [Respond(ASKER, answer)]
    assert talk().on_message(head + answer, 0.0) == [], "for strangers neither"
    for wrong in (head, head + pack(LEAVE, LTime=1, Node="x"), bytes([RELAY]), pack(RELAY) + answer):
        with pytest.raises(Rejected):
            one.on_message(wrong, 0.0)


@pytest.mark.parametrize(
    "state",
    [
        b"",
        b"\x05",
        bytes([PUSH_PULL]),
        pack(PUSH_PULL, LTime="x"),
        pack(PUSH_PULL, LTime=1 << 63),
        pack(PUSH_PULL, LeftMembers=[["nested"]]),
        bytes([PUSH_PULL, 0x81]) + b"\x91" * 100_000,
        bytes([PUSH_PULL, 0x81]) + msgpack.packb("Events") + b"\x91" * 100_000,
        bytes([PUSH_PULL, 0x81]) + msgpack.packb("LeftMembers"),
    ],
)
def test_invalid_states_are_refused(state: bytes) -> None:
    with pytest.raises(Rejected) as refused:
        talk().merge(state)
    assert "gossip_" + refused.value.reason in COUNTERS


@given(st.binary() | st.builds(lambda kind, rest: bytes([kind]) + rest, st.integers(0, 10), st.binary()))
def test_any_input_is_parsed_or_refused(data: bytes) -> None:
    one = talk(OLD)
    for read in (one.merge, lambda data: one.on_message(data, 0.0)):
        with contextlib.suppress(Rejected):
            read(data)
