"""The name of a program that has ended stays reserved on every host of its cluster."""

import socket

import pytest

from support.constants import environment_with
from support.policies import apply, owner
from support.program import wait_until
from system.names.ending import REFUSED, await_held, held, look_up
from system.secure import using
from system.secure.using import LEAN, await_reached, client, server

pytestmark = [pytest.mark.slow, pytest.mark.starts_first]

REAL, SECOND = "10.1.0.2", "10.1.0.3"


def serve(start, lab, host, name, **keywords):
    """Start a server, and wait until all these hosts know it."""
    actor = server(start, host, name, **keywords)
    for each in lab:
        each.wait_service(name, 80, count=2)
    return actor


def await_held_on(lab, *wanted):
    for host in lab:
        await_held(host, *wanted)


def test_a_plain_cluster(hosts, udp_on):
    one, two, late = lab = hosts(3)
    one.up("--node-interface", "eth0", *LEAN)
    two.up("--join", one.token(), *LEAN)
    servers = [serve(udp_on, (one, two), two, name) for name in ("pay.example", "db")]
    caller = client(udp_on, one)
    address = look_up(caller, "db")
    for actor in servers:
        actor.close()
    await_held_on((one, two), "db")
    late.up("--join", one.token(), *LEAN)
    await_held(late, "db")
    for actor in (caller, client(udp_on, late)):
        assert (look_up(actor, "db"), look_up(actor, "pay.example")) == (address, None)
        assert actor("reaches('db'), ask('db', 80)") == [REFUSED] * 2

    lab.await_members()
    late.cli("reservations", "release", "db")
    assert [held(host) for host in lab] == [set()] * 3

    # A reboot ends the programs, and then the switch.
    serve(udp_on, lab, two, "db").close()
    two.cli("down")
    wait_until(lambda: len(one.members("alive")) == 2, one.describe)
    assert caller("reaches('db')") == REFUSED
    server(udp_on, late, "db")
    await_reached(caller, "db")


@pytest.mark.security
def test_a_secure_cluster_holds_real_names_and_addresses_unless_they_are_stopped(hosts, udp_on, folder_on):
    admin, member = lab = hosts(2)
    using.secure(lab)
    caller = client(udp_on, admin)
    serve(udp_on, lab, member, "pay.example", ip=REAL).close()
    await_held_on(lab, "pay.example")
    assert look_up(caller, "pay.example") == REAL
    assert caller(f"reaches('pay.example'), reaches('{REAL}'), ask('{REAL}', 80)") == [REFUSED] * 3

    for name, ip in ("pay.example", REAL), ("db", SECOND):
        serve(udp_on, lab, member, name, ip=ip)
        member.cli("stop", name)
    await_held_on(lab, "db")
    wait_until(lambda: look_up(caller, "db") != SECOND, admin.describe)
    assert caller("reaches('db')") == REFUSED
    assert caller(f"reaches('{REAL}'), reaches('{SECOND}')") == ["ENETUNREACH"] * 2  # this host has no default route

    # The stop does not cover the next program of that name.
    serve(udp_on, lab, member, "pay.example", ip=REAL).close()
    await_held_on(lab, "db", "pay.example")
    assert "not released on h1" in member.control("reservations", "release", "db", status=0).stderr
    assert (held(admin), held(member)) == ({"db", "pay.example"}, {"pay.example"})
    admin.cli("reservations", "release", "--host", "h2")
    assert (held(admin), held(member)) == (set(), set())

    folder = folder_on(member, "shop", 'name = "shop.example"\n[api]\nrun = "SERVE 80"\n')
    folder.app("up", "-d")
    admin.wait_service("shop.example", 80)
    folder.app("down")
    wait_until(lambda: look_up(caller, "shop.example") is None, admin.describe)
    await_held_on(lab)


@pytest.mark.security
def test_status_reports_a_hold_of_a_real_address_and_a_new_owner_ends_it(hosts, udp_on):
    admin, member = lab = hosts(2)
    using.secure(lab)
    address = admin.neighbour(200)
    member.namespace.ip(f"addr add {address}/32 dev lo")
    caller = client(udp_on, admin)

    def warnings(host):
        return [text for text in host.ask("status")["warnings"] if f"reservations release {address}" in text]

    with member.namespace.call(lambda: socket.create_server((address, 81))):
        connect = f"outcome_of(lambda: call('{address}', 81).close())"
        assert caller(connect) is None
        mock = serve(udp_on, lab, member, "mock", ip=address)
        assert not warnings(admin)
        mock.close()
        serve(udp_on, lab, member, "db", ip=REAL).close()
        await_held_on(lab, "mock", "db")
        assert caller(connect) == REFUSED
        assert [len(warnings(host)) for host in lab] == [1, 1]
        assert "on host h2" in warnings(admin)[0]

        apply(admin, owner(f"ip = '{address}'", "host = 'h1'") + owner(f"ip = '{REAL}'", "host = 'h2'"))
        assert caller(connect) is None
    assert [(held(host), warnings(host)) for host in lab] == [({"db"}, [])] * 2


@pytest.mark.security
def test_many_ended_programs_evict_no_reservation_of_an_absent_host(hosts, udp_on, tmp_path):
    admin, away = lab = hosts(2)
    using.need_wireguard()
    limits = environment_with(tmp_path, {"model.holds.MAX_PER_USER": 2, "model.holds.MAX_HOLDS": 2})
    admin.up("--node-interface", "eth0", "--secure", "--node-name", "h1", *LEAN, env=limits)
    using.join(away, admin.token())
    serve(udp_on, lab, away, "db", ip=REAL)
    away.cli("down", "--force")
    for number in range(4):
        admin.check(["true"], name=f"job{number}", status=0)
    await_held(admin, "job2", "job3")
    assert client(udp_on, admin)(f"gethostbyname('db'), reaches('{REAL}')") == [REAL, "EHOSTUNREACH"]
