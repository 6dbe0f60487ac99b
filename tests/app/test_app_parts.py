"""An application's parts under real switches, started as the runner starts them."""

import pytest

from hosts.conftest import actor_file, pair
from policy.applying import ALLOWED, DENIED, apply, rule
from service.acting import source, start_actor

__all__ = ["actor_file", "pair"]

PORTS = {"shop/api": 81, "shop/db": 82, "shop/web": 83, "shop/cache": 84, "pay.shop/api": 85, "shop/mail": 86}


@pytest.fixture(scope="module")
def parts(pair, actor_file, python):
    """Each serves its port over TCP and UDP. `shop/api` and `shop/db` are strict; the last three are on host two."""
    one, two = pair
    needs = {"shop/api": ["db", "cache", "pay.shop/*"], "shop/db": ["db"]}
    started = {}
    for label, port in PORTS.items():
        tags = [f"app.part={label}", "app.file=1a2b3c4d5e6f", "app.managed=true", "tier=x"]
        tags += [f"app.needs={need}" for need in needs.get(label, ())]
        host, name = one if port < 84 else two, label.partition("/")[0]
        started[label] = start_actor(host, actor_file.parent, python, name, tags=tags)
    for label, actor in started.items():
        actor(source("udp"))
        actor(f"greet(listen({PORTS[label]}), 'hello'); u = udp({PORTS[label]}); echo(u)")
    pair.await_same_tables(lambda rows: len(rows) == 2 * len(PORTS))
    yield started
    for actor in started.values():
        actor.close()


def tcp(client, host, port):
    return client(f"outcome_of(lambda: read_all(call('{host}', {port})))")


def outcome(client, host, label):
    """By TCP and by UDP."""
    return tcp(client, host, PORTS[label]), client(f"ask('{host}', {PORTS[label]})")


def test_a_strict_part_reaches_only_its_needs_whatever_the_policy_allows(pair, parts):
    api, db, web = parts["shop/api"], parts["shop/db"], parts["shop/web"]
    for policy in (None, rule("allow")):
        if policy:
            apply(pair[0], policy, "--cut")
        for host in ("127.0.0.1", "shop"):
            assert [outcome(api, host, label) for label in ("shop/api", "shop/db")] == [ALLOWED] * 2
            assert outcome(web, host, "shop/api") == ALLOWED
            assert [outcome(api, host, "shop/web"), outcome(db, host, "shop/api")] == [DENIED] * 2
            assert [tcp(api, host, port) for port in (84, 86)] == ["hello", "EACCES"]
        assert outcome(api, "pay.shop", "pay.shop/api") == ALLOWED
        assert outcome(db, "pay.shop", "pay.shop/api") == DENIED


def test_the_servers_host_checks_needs_too(pair, parts):
    """The client's host has no row for a port that the kernel chose, so it cannot judge."""
    parts["pay.shop/api"]("v = udp(); v.sendto(b'', ('127.0.0.1', 85)); echo(v)")
    port = parts["pay.shop/api"]("v.getsockname()[1]")
    assert [parts[label](f"ask('pay.shop', {port})") for label in ("shop/api", "shop/db")] == [ALLOWED[1], DENIED[1]]
    assert "shop/db is strict, and pay.shop/api is not in its needs" in [row["rule"] for row in pair[1].ask("denials")]


def test_another_folder_cannot_join_and_tag_cannot_change_an_application(pair, parts):
    one = pair[0]
    assert "appswitch app up --as NAME" in one.check(["true"], name="shop", tags=["app.file=other"]).stderr
    for change in ("app.needs-", "app.part=shop/x", "app.file=other", "app.managed-"):
        assert "comes from the application's file" in one.control("tag", "shop", change, status=1).stderr
