"""The key `singleton`, and what hosts tell each other about parts."""

import random

import pytest

from appswitch.app.file import app_toml
from appswitch.app.file.document import FileError
from appswitch.app.parts import remote_parts
from appswitch.app.parts.readiness import Observation
from appswitch.app.plan import Plan
from appswitch.model.apps import singletons
from appswitch.model.apps.singletons import Assignment
from appswitch.table import codec
from appswitch.table.cluster.records import MAX_VALUE_SIZE


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ('run = "x"\nsingleton = true\ninstances = 2', "only one instance"),
        ('run = "x"\nsingleton = "yes"', "true or false"),
        ('once = "x"\nsingleton = true', "does not apply to a step"),
    ],
)
def test_the_key_is_checked(text, reason):
    with pytest.raises(FileError, match=reason):
        app_toml.parse("app.toml", f"[db]\n{text}")


def test_hosts_agree_in_any_order():
    draw = random.Random(1)
    for _ in range(100):
        views = [
            {f"shop/{draw.choice('xy')}": Assignment(draw.randint(1, 3), draw.choice(["", "a", "b"]), 0)}
            for _ in range(5)
        ]
        merged = {}
        for view in draw.sample(views, len(views)):
            merged = singletons.merge([merged, view])
        assert merged == singletons.merge(views)


def test_past_the_limit_released_parts_go_first_and_the_record_fits():
    held = {f"{n:0197}/db": Assignment(1 << 62, "h" * 128, 1 << 31) for n in range(1, singletons.MAX_ASSIGNMENTS + 1)}
    assert singletons.merge([{"0/db": Assignment(1, "", 0)}, held]) == held
    packed = codec.pack(singletons.encode("cluster", held))
    assert len(packed) <= MAX_VALUE_SIZE
    assert singletons.decode("cluster", codec.unpack(packed)) == held
    assert singletons.decode("another", codec.unpack(packed)) == {}


@pytest.mark.parametrize(
    "value", [None, 1, [], {"label": 1}, ["shop", 1, "a", 0], ["shop/db", 1 << 63, "a", 0], ["shop/db", 1, "\x1b", 0]]
)
def test_malformed_values_of_other_hosts_are_ignored(value):
    assert singletons.decode("cluster", value) == singletons.decode("cluster", ["cluster", [value]]) == {}
    assert singletons.running_parts([("b", "shop/db", value)]) == []
    answers = {"a": value, "b": [value], "c": {"programs": value}}
    assert remote_parts.combine(Plan("shop", "", {}, {}, []), Observation(), answers) == ()


@pytest.mark.security
@pytest.mark.parametrize(
    ("own", "author", "reported", "expected"),
    [
        pytest.param((1, "a"), "b", (2, "b"), (1, "a"), id="a claim"),
        pytest.param((1, "a"), "d", (2, "b"), (1, "a"), id="a claim that an owner relays"),
        pytest.param((1, "a"), "b", (3, ""), (1, "a"), id="a release"),
        pytest.param((2, ""), "b", (3, "b"), (2, ""), id="a claim of a free part"),
        pytest.param((2, "b"), "a", (1, "a"), (1, "a"), id="a claim that was adopted earlier"),
        pytest.param((1, "a"), "b", (2, "d"), (2, "d"), id="an owner's claim that it relays"),
        pytest.param((1, "a"), "a", (2, ""), (2, ""), id="an owner's release"),
        pytest.param((1, "b"), "c", (1, "b"), (1, "b"), id="a former owner keeps its data"),
        pytest.param((1, "b"), "b", (2, ""), (2, ""), id="a former owner releases"),
    ],
)
def test_a_host_that_owners_refuse_overrules_no_owner(own, author, reported, expected):
    def view(fields):
        return {"shop/db": Assignment(*fields, 0)}

    def may_claim(host, name):
        return name == "shop" and host in ("a", "d")

    assert singletons.adopt(view(own), {author: view(reported)}, may_claim) == view(expected)
