"""`--wait-for`: a client that is started before its server."""

import os
import signal
from collections.abc import Callable

import pytest

from support.hosts import Hosts
from support.program import wait_until
from system.service.acting import Actor

pytestmark = pytest.mark.slow

Start = Callable[..., Actor]


def test_a_connect_is_parked_until_its_service_comes(trio: Hosts, actor_on: Start) -> None:
    one, two, three = trio
    early = [
        actor_on(host, options=["--wait-for", wanted])
        for host, wanted in ((one, "later:80"), (three, "later:80"), (three, "later"))
    ]
    looping = actor_on(one, options=["--wait-for=later", "--wait-in-background"])
    looping("s, _ = begin_call(gethostbyname('later'), 80)")
    for client in early:
        client.begin("hear('later', 80)")
    for client in early:
        assert client.still_busy(0.3)
    server = actor_on(two, "later")
    server("m = listen(81)")  # another port is not what they wait for
    for client in early[:2]:
        assert client.still_busy(0.3)
    server("greet(listen(80), 'at last')")
    assert [client.end() for client in early] == ["at last"] * 3
    assert looping("events(s) and pending_error(s), events(s, select.POLLIN) and s.recv(7).decode()") == [
        None,
        "at last",
    ]


def test_a_client_without_wait_for_is_refused(trio: Hosts, actor_on: Start) -> None:
    one, two, _ = trio
    server = actor_on(two, "known")
    server("l = listen(81)")
    one.wait_service("known", 81)
    assert actor_on(one)("outcome('known', 80)") == "ECONNREFUSED"
    # Only what is named is waited for.
    assert actor_on(one, options=["--wait-for", "other:80"])("outcome('known', 80)") == "ECONNREFUSED"


def test_a_new_listener_is_reachable_from_another_host_immediately(trio: Hosts, actor_on: Start) -> None:
    one, two, _ = trio
    server, client = actor_on(two, "callee"), actor_on(one)
    server("greet(listen(79), 'first')")
    one.wait_service("callee", 79)
    for port in range(100, 120):
        # The client is told faster than the switches tell each other (some 7 ms).
        server(f"greet(listen({port}), 'here')")
        assert client(f"hear('callee', {port})") == "here", port


@pytest.mark.parametrize("blocking", [True, False])
def test_a_connect_waits_for_the_late_row_of_a_known_listener(trio: Hosts, actor_on: Start, blocking: bool) -> None:
    one, two, _ = trio
    name = f"late-{int(blocking)}"
    server, client = actor_on(two, name), actor_on(one)
    server("l = listen(79)")
    one.wait_service(name, 79)
    router = two.role("router")
    os.kill(router, signal.SIGSTOP)
    try:
        server("greet(listen(80), 'here')")
        if not blocking:
            assert client(f"s, code = begin_call(gethostbyname('{name}'), 80)") is None
            assert client("code") == "EINPROGRESS"
        client.begin(f"hear('{name}', 80)" if blocking else "events(s) and (pending_error(s) or 'here')")
        # Far more than what is waited for where nobody is known to listen.
        assert client.still_busy(1.0)
    finally:
        os.kill(router, signal.SIGCONT)
    assert client.end() == "here"


@pytest.mark.parametrize("port", [79, 80], ids=["drained", "closed"])
def test_a_non_blocking_connect_does_not_wait_for_the_other_host(trio: Hosts, actor_on: Start, port: int) -> None:
    one, two, _ = trio
    server, client = actor_on(two, f"shut-{port}"), actor_on(one)
    server("l = listen(79)")
    two.cli("drain", f"shut-{port}")
    [row] = one.wait_service(f"shut-{port}", 79)
    wait_until(lambda: one.wait_service(f"shut-{port}", 79)[0]["state"] == "draining", lambda: "the drain")
    os.kill(relay := two.role("relay"), signal.SIGSTOP)
    try:
        client(f"s, code = begin_call('{row['vip']}', {port}); early = events(s, timeout=0)")
    finally:
        os.kill(relay, signal.SIGCONT)
    assert client("[code, early, events(s) & select.POLLERR, pending_error(s)]") == [
        "EINPROGRESS",
        0,
        8,
        "ECONNREFUSED",
    ]


def test_earlier_refusals_do_not_hide_a_new_listener(trio: Hosts, actor_on: Start) -> None:
    one, two, _ = trio
    server, client = actor_on(two, "asked"), actor_on(one)
    server("l = listen(79)")
    one.wait_service("asked", 79)
    assert client("[outcome('asked', 80) for _ in range(5)]") == ["ECONNREFUSED"] * 5
    router = two.role("router")
    os.kill(router, signal.SIGSTOP)
    try:
        server("greet(listen(80), 'here')")
        client.begin("hear('asked', 80)")
        assert client.still_busy(0.5)
    finally:
        os.kill(router, signal.SIGCONT)
    assert client.end() == "here"
