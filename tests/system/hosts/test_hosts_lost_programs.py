"""An idle connection is reset once the program at its other end is certainly gone. All other connections stay."""

import socket
import time
from dataclasses import dataclass
from pathlib import Path

import pytest

from appswitch.model.address import pack, unpack
from appswitch.model.identity import ULA
from support.modes import MODES, Mode
from support.program import wait_until
from support.released import Versions, use
from system.app.fixtures import folder_on
from system.hosts.clusters import await_members, cluster, members
from system.kernel.using import KERNEL, need_hooks

__all__ = ["folder_on"]
POOL = (Path(__file__).with_name("src") / "pool.py").read_text()
SLOW, EXTENDED = pytest.mark.slow, pytest.mark.extended
SINGLETON = '[db]\nrun = "SERVE 80"\nsingleton = true\n'
LOST, KEPT = 0, 1
CONNECTED, PARTITIONED = "connected", "partitioned"


@dataclass(frozen=True)
class Variant:
    """How the two hosts of a test are set up, and when the one that is not lost is upgraded."""

    mode: Mode = MODES[0]
    #: The options of the program on the host that is not lost.
    options: tuple[str, ...] = ()
    #: With 6, the hosts have only IPv6 addresses, and the programs use IPv6 too.
    family: int = 0
    #: The host that starts with the previous release.
    released: int | None = None
    upgrades_when: str | None = None

    @property
    def marks_singletons(self):
        """Whether the host that is not lost records which connections a singleton has made."""
        return not self.options


VARIANTS = pytest.mark.parametrize(
    "variant",
    [
        pytest.param(Variant(), marks=[SLOW, pytest.mark.also_secure], id="root"),
        pytest.param(
            Variant(MODES[1]),
            marks=[EXTENDED, pytest.mark.not_in("secure", reason="has a user's own switch")],
            id="user",
        ),
        pytest.param(
            Variant(options=KERNEL), marks=[EXTENDED, pytest.mark.not_in("user", reason="needs eBPF")], id="kernel"
        ),
        pytest.param(Variant(family=6), marks=EXTENDED, id="ipv6"),
        pytest.param(Variant(upgrades_when=CONNECTED), marks=EXTENDED, id="upgrade"),
        pytest.param(Variant(upgrades_when=PARTITIONED), marks=EXTENDED, id="upgrade-during-outage"),
        pytest.param(Variant(released=KEPT, upgrades_when=CONNECTED), marks=EXTENDED, id="upgrade-from-released"),
        pytest.param(Variant(released=LOST), marks=EXTENDED, id="beside-released"),
    ],
)


@pytest.fixture
def lab(hosts, variant, appswitch_command, public):
    made = hosts(2, mode=variant.mode, family=variant.family)
    if variant.released is not None:
        use(made[variant.released], Versions(appswitch_command, public).released)
    cluster(made)
    return made


@pytest.fixture
def reach(lab, variant, appswitch_command):
    """Returns a function that a test calls at each moment at which its variant may upgrade the host."""

    def upgrade_if_due(moment):
        if moment == variant.upgrades_when:
            router = lab[KEPT].role("router")
            use(lab[KEPT], appswitch_command)
            lab[KEPT].up("--upgrade")
            wait_until(lambda: lab[KEPT].role("router") not in (0, router), lab[KEPT].describe)

    return upgrade_if_due


@pytest.fixture
def pooled(actor_on):
    def start(host, name, options=(), **keywords):
        if options:
            need_hooks()
        actor = actor_on(host, name, options=options, **keywords)
        actor(POOL)
        return actor

    return start


def listen(server, port, family=0):
    server(f"listener = listen({port}, {'::' if family == 6 else '0.0.0.0'!r})")


def connect(client, server, name, port, variable):
    """Make a connection, whose two sockets both get the name `variable`."""
    if server("listener.family == AF_INET6"):
        name = unpack(ULA + pack(client(f"gethostbyname({name!r})"))[len(ULA) :])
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
def test_a_host_returns_without_some_connections(lab, reach, pooled, variant):
    lost, kept = lab
    there, here = pooled(lost, "there"), pooled(kept, "here", variant.options)
    for actor in (there, here):
        listen(actor, 80, variant.family)
    kept.wait_service("there")
    lost.wait_service("here")
    for variable in ("dead_server", "live_server"):
        connect(here, there, "there", 80, variable)
    for variable in ("dead_client", "live_client"):
        connect(there, here, "here", 80, variable)
    here("live_server.setsockopt(IPPROTO_TCP, TCP_KEEPIDLE, 777); hide_descriptors()")
    before = here("keepalive(live_server), keepalive(live_client)")
    reach(CONNECTED)

    with (
        lost.namespace.call(lambda: socket.create_server((lost.address, 80), family=lost.family)) as native_listener,
        kept.namespace.call(lambda: socket.create_connection((lost.address, 80))) as native,
    ):
        partition(lab)
        there("vanish(dead_server, dead_client)")
        native_listener.close()
        reach(PARTITIONED)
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
def test_a_singleton_is_forced_onto_another_host(lab, reach, pooled, folder_on, variant):
    lost, kept = lab
    other_name = "shop" if variant.marks_singletons else "mail"
    db = pooled(lost, "shop", tags=["app.part=shop/db", "app.singleton=true"])
    other = pooled(lost, other_name, tags=["app.part=shop/other"])
    here = pooled(kept, "here", variant.options)
    for actor, port in ((db, 80), (other, 81), (here, 82)):
        listen(actor, port, variant.family)
    wait_until(lambda: kept.services("shop", 80) and kept.services(other_name, 81), kept.describe)
    lost.wait_service("here")
    connect(here, db, "shop", 80, "to_db")
    connect(here, other, other_name, 81, "to_other")
    for variable in ("first_from_db", "from_db"):
        connect(db, here, "here", 82, variable)
    connect(other, here, "here", 82, "from_other")
    reach(CONNECTED)
    folder = folder_on(kept, "shop", SINGLETON)
    assert "is a singleton" in folder.app("up", "-d", "--only", "db", status=1).stderr

    partition(lab)
    reach(PARTITIONED)
    assert here("is_waiting(to_db) and is_waiting(from_db)")
    folder.app("up", "-d", "--only", "db", "--force")
    for variable in ("to_db", "first_from_db", "from_db"):
        assert is_reset(here, variable), variable
    lab.heal()
    assert_works(here, other, "to_other")
    assert_works(here, other, "from_other")
