"""The pure parts: who is picked, what checks come to, what is asked for."""

import time
from collections import Counter
from dataclasses import replace
from pathlib import Path
from random import Random
from socket import AF_INET
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from appswitch.features.containers.engines.facts import Facts
from appswitch.features.containers.runtime.options import decide
from appswitch.model.identity import Refusal
from appswitch.model.options import health
from appswitch.model.options.program_spec import ProgramSpec
from appswitch.model.policy.party import Party
from appswitch.model.routing import balance
from appswitch.model.service import Service
from appswitch.model.serving.accept_queue import AcceptQueue
from appswitch.peer.header.keys import KeyRing
from appswitch.peer.hosts import Hosts
from appswitch.table.telemetry.counters import Counters
from appswitch.trap.other_hosts.remote_connect import RemoteConnect

ROW = Service(bytes(16), 80, 0, 0, "web", (), bytes(16), False, "", ("", 0), "round-robin", "auto", 1.0, 0, 0)
STATES = ["up", "slow", "stalled", "starting", "unhealthy", "draining", "stopping", "of a later version"]


def row(number: int, **fields: Any) -> Service:
    return replace(ROW, instance=number, program=number, real=(f"10.0.0.{number}", 1), **fields)


def picks(rows: list[Service], turns: int, **more: Any) -> list[int]:
    random = Random(1)
    return [balance.order(rows, turn, random, client=turn.to_bytes(16), **more)[0].instance for turn in range(turns)]


@given(st.lists(st.tuples(st.sampled_from(STATES), st.sampled_from(["", "b"]))), st.sampled_from(balance.METHODS))
def test_instances_are_selected_and_ordered_by_state(kinds: list[tuple[str, str]], method: str) -> None:
    rows = [row(number, state=state, host=host, balance=method) for number, (state, host) in enumerate(kinds)]
    ordered = balance.order(rows, 7, Random(1), connections=lambda one: one.instance % 3)
    tried = STATES[:3] if any(state in STATES[:3] for state, _ in kinds) else STATES[3:5]
    assert Counter(ordered) == Counter(one for one in rows if one.state in tried)
    assert list(ordered) == sorted(ordered, key=lambda one: one.state == "stalled")


@given(st.lists(st.integers(1, 20), min_size=1, max_size=5))
def test_a_round_gives_each_its_weight(weights: list[int]) -> None:
    rows = [row(number, weight=weight) for number, weight in enumerate(weights)]
    assert Counter(picks(rows, sum(weights))) == dict(enumerate(weights))


def test_large_weights_take_turns() -> None:
    assert set(picks([row(0, weight=1000), row(1, weight=999)], 3)) == {0, 1}


@pytest.mark.parametrize("method", ["random", "hash"])
def test_random_choice_follows_weights(method: str) -> None:
    assert 700 < sum(picks([row(0, balance=method), row(1, weight=3)], 1000)) < 800


def test_hash_is_the_same_on_all_hosts_and_moves_few_clients() -> None:
    rows = [row(number, balance="hash", host=f"h{number}") for number in range(4)]
    before = picks(rows, 200)
    assert picks([replace(rows[3], host=""), *rows[:3]], 200) == before
    assert {old for old, new in zip(before, picks(rows[1:], 200), strict=True) if old != new} == {0}


def test_a_failed_instances_share_is_spread_over_all_others() -> None:
    rows = [row(number, host="b") for number in range(3)]
    assert Counter(picks(rows, 6, failed_peers={balance.endpoint(rows[0])})) == {1: 3, 2: 3}


def test_one_connect_finds_out_whether_a_silent_host_is_back(tmp_path: Path) -> None:
    hosts, far, end = Hosts(), row(1, host="b", epoch=bytes(8)), (bytes(16), 1)
    hosts.ring = KeyRing([bytes(32)])
    hosts.was_silent(far.real[0], time.monotonic() - 11)
    assert not hosts.silent()
    RemoteConnect(hosts, Counters(str(tmp_path / "counters")), AF_INET, [far], end, end, (), Party()).take_over(b"")
    assert far.real[0] in hosts.silent()


def test_thresholds() -> None:
    check, now, seen = (
        health.check_of(ProgramSpec.from_request({"options": {"health": "tcp"}})),
        health.HealthState(),
        "",
    )
    assert check is not None
    for result in "-+--+---+-++":
        now = now.after(check, passed=result == "+")
        seen += {"starting": "s", "up": "+", "unhealthy": "-"}[now.state]
    assert seen == "s++++++----+"


@pytest.mark.parametrize(
    ("samples", "states"),
    [
        ([(1, 0), (2, 0), (3, 0), (3, 0), (0, 3)], "up up up stalled up"),
        ([(5, 0), (5, 100), (5, 200), (5, 300)], "up up up up"),
        ([(5, 0), (5, 1), (5, 2), (0, 7)], "up slow slow slow"),
        ([(0, 0), (0, 0), (0, 0), (0, 0), (1, 0)], "up up up up up"),
    ],
)
def test_the_accept_queue_state_follows_its_samples(samples: list[tuple[int, int]], states: str) -> None:
    queue = AcceptQueue()
    assert [(queue := queue.after(*sample, now)).state for now, sample in enumerate(samples)] == states.split()


def test_checks_as_people_write_them() -> None:
    for text, meant in {
        " TCP:81\r": ("tcp", 81, ""),
        "http": ("http", 0, "/"),
        "http:8080/a?b=c:d": ("http", 8080, "/a?b=c:d"),
        "http:8080:/ä\r\nX: y": ("http", 8080, "/%C3%A4%0D%0AX:%20y"),
        "cmd:pg_isready -h ::1": ("cmd", 0, "pg_isready -h ::1"),
    }.items():
        assert health.check_of(ProgramSpec.from_request({"options": {"health": text, "health_interval": "500ms"}})) == (
            *meant,
            0.5,
            0.5,
            3,
            2,
        )


@pytest.mark.parametrize(
    "options",
    [
        *({"health": text} for text in ("", "udp", "tcp:0", "tcp:/x", "http:x", "cmd: ", "cmd:\udc80", [1])),
        {"health_interval": "1"},
        {"health": "tcp", "health_interval": "1ms"},
        {"health": "tcp", "health_interval": "1", "health_timeout": "2"},
        {"health": "tcp", "health_failures": "0"},
    ],
)
def test_wrong_checks_are_refused(options: dict[str, object]) -> None:
    with pytest.raises(Refusal, match="--health"):
        health.check_of(ProgramSpec.from_request({"options": options}))


def test_answers() -> None:
    early = b"HTTP/1.1 103 Early Hints\r\n\r\n"
    answers = [b"HTTP/1.0 30", early, early + b"HTTP/1.1 399\r\n", b"HTTP/1.1 400 No\n", b"SSH-2.0\r\n"]
    assert list(map(health.http_failure, answers)) == [None, None, "", "HTTP status 400", "the answer is not HTTP"]


def test_a_container_has_no_command_and_knows_its_stop_signal() -> None:
    with pytest.raises(Refusal, match="container's limits"):
        decide(Facts("web", {"appswitch.health": "CMD:true"}))
    options = decide(Facts("web", stop_signal="SIGQUIT"))
    assert [sent for sent in ("1", "3", "15", "TERM", "hup", "") if options.is_stop_signal(sent)] == [
        "3",
        "15",
        "TERM",
        "",
    ]
