"""What another host says, with one thing wrong at a time."""

from typing import Any

import pytest

from appswitch.cluster import replica, rows, wire
from appswitch.cluster.replica import Replica
from appswitch.cluster.wire import CHANGE, HEAD, pack

SERVICE_KEY, CLAIMS_KEY = b"s" + bytes(27), b"c" + bytes(16)
#: Of each field a right value, then wrong ones.
NAME = ["web", b"web", "", "w" * 256, "wéb"]
TEXT = ["up", b"up", "u" * 65]
NUMBER = [1, True, 1.0, -1, 1 << 63]
FLAG = [False, 0]
SERVICE = [
    NAME,
    [[["a", "b"]], "", ["ab"], [["a", "b", "c"]], [["a", 1]], [["a", "b" * 9999]]],
    [bytes(16), bytes(15), "b" * 16],
    FLAG,
    ["10.0.0.1", 1, bytes(4), "ten"],
    [65535, 0, 65536],
    [bytes(8), bytes(9), "e" * 8],
    ["random"],
    TEXT,
    [1.5, True, "1", float("nan"), float("inf")],
    *(NUMBER, NUMBER, TEXT, NUMBER, NUMBER),
]
CLAIM = [NAME, NUMBER, FLAG, FLAG, NUMBER]


def versions(fields: list[list[Any]]) -> list[Any]:
    """The right list, then wrong ones."""
    right = [values[0] for values in fields]
    wrong = [[*right[:at], value, *right[at + 1 :]] for at, values in enumerate(fields) for value in values[1:]]
    return [right, *wrong, right[:-1], None]


def test_each_field_of_a_service_is_checked() -> None:
    right, *wrong = map(pack, versions(SERVICE))
    assert rows.service("b", SERVICE_KEY, right).name == "web"
    for key, value in [(CLAIMS_KEY, right), *((SERVICE_KEY, value) for value in wrong)]:
        with pytest.raises(rows.Malformed):
            rows.service("b", key, value)
    with pytest.raises(rows.Malformed, match="not msgpack"):
        rows.service("b", SERVICE_KEY, right[:-1])


def test_each_field_of_a_claim_is_checked() -> None:
    right, *wrong = versions(CLAIM)
    assert [claim.name for claim in rows.claims("b", CLAIMS_KEY, pack([right]))] == ["web"]
    for value in ["", [right] * 4097, *([claim] for claim in wrong)]:
        with pytest.raises(rows.Malformed):
            rows.claims("b", CLAIMS_KEY, pack(value))
    with pytest.raises(rows.Malformed):
        rows.claims("b", SERVICE_KEY, pack([right]))


def test_each_field_of_a_message_is_checked() -> None:
    fields = [[CHANGE, HEAD, 99], ["b", "", b"b", "b" * (wire.NAME + 1)], [*NUMBER, 0], NUMBER, [[[b"k", b"v"]], 1]]
    right, *wrong = map(pack, versions(fields))
    assert wire.read_message(right)[:4] == (CHANGE, "b", 1, 1)
    for message in wrong:
        with pytest.raises(wire.Malformed):
            wire.read_message(message)


def test_rows_that_are_replaced_make_room(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(replica, "BYTES", 1500)
    here = Replica("a", 1)
    here.alive("b")
    for seq in (1, 2):
        here.merge(pack([["b", 1, seq, [[b"k", bytes([seq]) * 1000]]]]))
    assert here.version("b") == (1, 2)


def test_a_message_that_comes_twice_is_no_reason_to_ask_its_host() -> None:
    here = Replica("a", 1)
    here.alive("b")
    [message] = Replica("b", 5).change({b"k": b"v"}).broadcasts
    here.message(message)
    here.message(message)
    assert not here.behind()
    here.message(pack([HEAD, "b", 4, 1]))
    assert list(here.behind()) == ["b"]
