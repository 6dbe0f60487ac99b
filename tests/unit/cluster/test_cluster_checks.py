"""What another host says, with one thing wrong at a time."""

import contextlib
from pathlib import Path
from typing import Any

import pytest

from appswitch.cluster import key_usage, replica, rows, wire
from appswitch.cluster.mirror import Mirror
from appswitch.cluster.replica import Replica
from appswitch.cluster.ring import Ring, name_of
from appswitch.cluster.wire import CHANGE, HEAD, pack
from appswitch.table.store import Table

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
        with pytest.raises(rows.MalformedRow):
            rows.service("b", key, value)
    with pytest.raises(rows.MalformedRow, match="not msgpack"):
        rows.service("b", SERVICE_KEY, right[:-1])


def test_each_field_of_a_claim_is_checked() -> None:
    right, *wrong = versions(CLAIM)
    assert [claim.name for claim in rows.claims("b", CLAIMS_KEY, pack([right]))] == ["web"]
    for value in ["", [right] * 4097, *([claim] for claim in wrong)]:
        with pytest.raises(rows.MalformedRow):
            rows.claims("b", CLAIMS_KEY, pack(value))
    with pytest.raises(rows.MalformedRow):
        rows.claims("b", SERVICE_KEY, pack([right]))


def test_each_field_of_a_message_is_checked() -> None:
    fields = [[CHANGE, HEAD, 99], ["b", "", b"b", "b" * (wire.MAX_NAME + 1)], [*NUMBER, 0], NUMBER, [[[b"k", b"v"]], 1]]
    right, *wrong = map(pack, versions(fields))
    assert wire.read_message(right)[:4] == (CHANGE, "b", 1, 1)
    for message in wrong:
        with pytest.raises(wire.MalformedUpdate):
            wire.read_message(message)


def test_replaced_rows_free_capacity(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(replica, "MAX_BYTES", 1500)
    here = Replica("a", 1)
    here.alive("b")
    for seq in (1, 2):
        here.merge(pack([["b", 1, seq, [[b"k", bytes([seq]) * 1000]]]]))
    assert here.version("b") == (1, 2)


def test_a_duplicate_message_triggers_no_fetch() -> None:
    here = Replica("a", 1)
    here.alive("b")
    [message] = Replica("b", 5).change({b"k": b"v"}).broadcasts
    here.on_broadcast(message)
    here.on_broadcast(message)
    assert not here.behind()
    here.on_broadcast(pack([HEAD, "b", 4, 1]))
    assert list(here.behind()) == ["b"]


def test_a_broadcast_is_forwarded_once() -> None:
    here, head = Replica("a", 1), pack([HEAD, "b", 5, 3])
    assert [here.on_broadcast(head).broadcasts for _ in range(2)] == [[head], []]


def test_a_host_supersedes_a_message_from_its_previous_start() -> None:
    here = Replica("a", 1)
    assert here.on_broadcast(pack([HEAD, "a", 5, 3])).broadcasts == [here.head()]
    assert here.version("a") > (5, 3)


def test_states_are_read_up_to_their_limits() -> None:
    state = ["b", 1, 1, [[b"k", bytes(wire.MAX_VALUE)]]]
    assert len(wire.read_states(pack([state] * 2), 1, 9)) == 2
    with pytest.raises(wire.MalformedUpdate, match="more than 1 hosts"):
        wire.read_states(pack([state] * 3), 1, 9)


def test_key_usage_is_broadcast_in_steps_and_merged(tmp_path: Path) -> None:
    step, there, here = key_usage.LIMIT // 256, key_usage.KeyUsage({}), key_usage.KeyUsage({})
    there.add("key", step, 1)
    assert there.to_broadcast("key") == step
    with contextlib.closing(Table(str(tmp_path / "table"))) as table:
        mirror = Mirror(table, "a", 1, pytest.fail, pytest.fail, here.merge)
        mirror.alive("b")
        mirror.on_broadcast(pack([CHANGE, "b", 1, 1, [[rows.KEY_USAGE, pack(["key", step])]]]))
        mirror.write()
    assert here.count_of("key") == step


def test_a_row_cannot_take_its_value_from_what_follows_it() -> None:
    with pytest.raises(wire.MalformedUpdate, match="no row"):
        wire.read_states(pack([["b", 1, 1, [[b"k"]]]]) + pack(b"v"), 1, 9)


def test_even_a_removed_key_needs_a_valid_name() -> None:
    secret = bytes(32)
    primary = name_of(secret)

    def ring_with_removed(name: object) -> Ring:
        return Ring.of({"keys": [[primary, 1, secret.hex()], [name, 1, None]], "primary": [primary, 1]})

    assert len(ring_with_removed("0" * len(primary)).known) == 2
    for name in (1, "0", "\x1b" * len(primary)):
        with pytest.raises(ValueError, match="not a key's name"):
            ring_with_removed(name)
