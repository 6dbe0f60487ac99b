"""An idle connection is reset once the program at its other end is certainly gone. All other connections stay."""

import socket
import time
from pathlib import Path

import pytest

from support.modes import MODES
from support.program import wait_until
from system.app.fixtures import folder_on
from system.hosts.clusters import await_members, cluster, members
from system.kernel.using import KERNEL, need_hooks

__all__ = ["folder_on"]
POOL = (Path(__file__).with_name("src") / "pool.py").read_text()
SLOW, EXTENDED = pytest.mark.slow, pytest.mark.extended
SINGLETON = '[db]\nrun = "SERVE 80"\nsingleton = true\n'
VARIANTS = pytest.mark.parametrize(
    ("mode", "options"),
    [
        pytest.param(MODES[0], (), marks=[SLOW, pytest.mark.also_secure], id="root"),
        pytest.param(MODES[1], (), marks=EXTENDED, id="user"),
        pytest.param(MODES[0], KERNEL, marks=[EXTENDED, pytest.mark.not_in("user", reason="needs eBPF")], id="kernel"),
    ],
)


@pytest.fixture
def pooled(actor_on):
    def start(host, name, options=(), **keywords):
        if options:
            need_hooks()
        actor = actor_on(host, name, options=options, **keywords)
        actor(POOL)
        return actor

    return start


def connect(client, server, name, port, variable):
    """Make a connection, whose two sockets both get the name `variable`."""
    client(f"{variable} = call({name!r}, {port}); {variable}.send(b'?')")
    server(f"{variable} = listener.accept()[0]; {variable}.recv(1)")


def partition(lab):
    """Drop all packets between two hosts. Without a cable, some would wait for ARP, and arrive later."""
    lab.split([lab[0]], [lab[1]])
    wait_until(lambda: members(lab[1], "failed"), lab[1].describe)


def is_reset(actor, variable):
    return actor(f"bool(events({variable}, select.POLLIN) & select.POLLERR)")


def assert_works(one, other, variable):
    one(f"{variable}.send(b'!')")
    assert other(f"{variable}.recv(1).decode()") == "!"


@VARIANTS
def test_a_host_returns_without_some_connections(hosts, pooled, mode, options):
    lost, kept = lab = hosts(2, mode=mode)
    cluster(lab)
    there, here = pooled(lost, "there"), pooled(kept, "here", options)
    for actor in (there, here):
        actor("listener = listen(80)")
    kept.wait_service("there")
    lost.wait_service("here")
    for variable in ("dead_server", "live_server"):
        connect(here, there, "there", 80, variable)
    for variable in ("dead_client", "live_client"):
        connect(there, here, "here", 80, variable)
    here("live_server.setsockopt(IPPROTO_TCP, TCP_KEEPIDLE, 777); hide_descriptors()")
    before = here("keepalive(live_server), keepalive(live_client)")

    with (
        lost.namespace.call(lambda: socket.create_server(("", 80))) as native_listener,
        kept.namespace.call(lambda: socket.create_connection((lost.ipv4, 80))) as native,
    ):
        partition(lab)
        there("vanish(dead_server, dead_client)")
        native_listener.close()
        assert here("is_waiting(dead_server) and is_waiting(dead_client)")
        lab.heal()
        await_members(list(lab))
        assert is_reset(here, "dead_server")
        assert is_reset(here, "dead_client")
        assert native.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR) == 0
    wait_until(lambda: here("keepalive(live_server), keepalive(live_client)") == before, lambda: "the former options")
    assert_works(here, there, "live_server")
    assert_works(here, there, "live_client")


@EXTENDED
def test_a_restart_of_the_other_switch_resets_nothing(hosts, pooled):
    restarted, kept = lab = hosts(2)
    cluster(lab)
    there, here = pooled(restarted, "there"), pooled(kept, "here")
    there("listener = listen(80)")
    kept.wait_service("there")
    connect(here, there, "there", 80, "idle")
    restarted.cli("down", "--force")
    stopped_at = time.monotonic()
    restarted.up()
    for actor in (here, there):
        wait_until(lambda actor=actor: actor("acknowledged_at(idle)") > stopped_at, lambda: "the answer to a probe")
    assert_works(here, there, "idle")


@VARIANTS
def test_a_singleton_is_forced_onto_another_host(hosts, pooled, folder_on, mode, options):
    lost, kept = lab = hosts(2, mode=mode)
    cluster(lab)
    db = pooled(lost, "shop", tags=["app.part=shop/db", "app.singleton=true"])
    other = pooled(lost, "mail" if options else "shop", tags=["app.part=shop/other"])
    here = pooled(kept, "here", options)
    for actor, port in ((db, 80), (other, 81), (here, 82)):
        actor(f"listener = listen({port})")
    other_name = "mail" if options else "shop"
    wait_until(lambda: kept.services("shop", 80) and kept.services(other_name, 81), kept.describe)
    lost.wait_service("here")
    connect(here, db, "shop", 80, "to_db")
    connect(here, other, other_name, 81, "to_other")
    for variable in ("first_from_db", "from_db"):
        connect(db, here, "here", 82, variable)
    connect(other, here, "here", 82, "from_other")
    folder = folder_on(kept, "shop", SINGLETON)
    assert "is a singleton" in folder.app("up", "-d", "--only", "db", status=1).stderr

    partition(lab)
    assert here("is_waiting(to_db) and is_waiting(from_db)")
    folder.app("up", "-d", "--only", "db", "--force")
    for variable in ("to_db", "first_from_db", "from_db"):
        assert is_reset(here, variable), variable
    lab.heal()
    assert_works(here, other, "to_other")
    assert_works(here, other, "from_other")
