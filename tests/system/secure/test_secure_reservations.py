"""The names and addresses of an absent host never lead outside."""

import json
from pathlib import Path

import pytest

from appswitch.model.address import unpack
from appswitch.model.secure.reservation import NOWHERE
from support.hosts import PATIENCE
from support.program import wait_until
from system.names.ending import await_held
from system.secure import using
from system.secure.using import MARKER, await_reached, client, found, has_marker, join, refusal, server
from system.service.host_directory import HostWithDirectory

pytestmark = [pytest.mark.slow, pytest.mark.starts_first]

ADDRESS, SECOND = "10.1.0.2", "10.1.0.3"
#: A DNS server across the bridge, so that any query for it shows in the capture.
RESOLVER = ("--resolver", "10.77.0.1")
_SEND = f"""
def send(sock):
    return outcome_of(lambda: talk(sock, b'{MARKER}', tries=5))
"""


def reserved(host):
    """Return the reservations for absent hosts, without those of programs that have ended."""
    rows = host.ask("reservations")["reservations"]
    return {(row["name"], row["host"], row["in_use"]) for row in rows if row["expires_in"] is None}


def await_reserved(host, *wanted):
    wait_until(lambda: reserved(host) == set(wanted), lambda: f"{wanted}, not {reserved(host)}", PATIENCE)


def test_an_absent_hosts_names_and_addresses_stay_reserved(hosts, udp_on, kernel_on):
    admin, away, member = lab = hosts(3)
    for host in (away, member):
        host.namespace.ip(f"route add default via {admin.address}")  # so that a packet in the clear crosses the bridge
    found(admin)
    token = admin.token()
    join(away, token)
    join(member, token, *RESOLVER)
    servers = [server(udp_on, away, "db", ip=ADDRESS), server(udp_on, away, "cache", ip=SECOND)]
    ended = server(udp_on, away, "ended")
    plain, hooked = client(udp_on, member), client(kernel_on, member)
    for name in ("db", "cache", "ended"):
        await_reached(plain, name)
        admin.wait_service(name, 80, count=2)
    ended.close()  # a name that a live host gives up is reserved only for a while
    for host in (admin, member):
        await_held(host, "ended")
        await_reserved(host)
    plain(f"{_SEND}\nconversation = datagram_to('{ADDRESS}')")
    assert plain("send(conversation)") == MARKER
    assert not reserved(member)

    def check_refused(*actors):
        for actor in actors:
            assert actor("gethostbyname('db')") == ADDRESS
            assert actor(f"gethostbyaddr('{ADDRESS}')[0]") == "db.appswitch"
            assert actor(f"reaches('db'), reaches('{ADDRESS}'), ask('{ADDRESS}', 80)") == ["EHOSTUNREACH"] * 3

    both = ("db", "h2", False), ("cache", "h2", False)
    with lab.capture() as packets:
        away.cli("down", "--force")
        await_reserved(member, *both, ("ended", "h2", False))  # as after a shutdown, which ends the programs first
        await_reserved(admin, *both, ("ended", "h2", False))
        admin.cli("reservations", "release", "ended")
        await_reserved(member, *both)
        await_held(member)
        wait_until(lambda: hooked("reaches('db')") == "EHOSTUNREACH", member.describe)  # its routes follow the table
        assert plain("send(conversation)") == "EHOSTUNREACH"
        check_refused(plain, hooked)
        seen = packets()
        assert not using.in_the_clear(seen)
        assert not has_marker(seen)
    for target in ("db", f"{ADDRESS}:80"):
        assert "for the host h2" in member.control("resolve", target, status=1).stdout
    assert f"db {ADDRESS} h2 left refuses clients" in " ".join(member.cli("reservations").split())
    for actor in (plain, hooked, *servers):
        actor.close()

    # They survive a power cut while no other host is up. A damaged file is refused.
    file = Path(f"{member.run_dir}.reservations")
    admin.cli("down")
    using.power_off(member)
    saved = file.read_text()
    file.write_text(saved[:-9])
    assert "is damaged" in refusal(member, "up")
    file.write_text(saved)
    member.up()
    plain = client(udp_on, member)
    check_refused(plain)

    # A new host learns them from the admin, and they outlast their host's return without its programs.
    admin.up()
    away.up()
    plain.close()
    member.cli("leave")
    assert not file.exists()
    assert not reserved(member)
    member.cli("join", token, "--node-interface", "eth0", "--node-name", "h4")
    lab.await_members()
    await_reserved(member, *both)
    plain = client(udp_on, member)
    check_refused(plain)

    # A new claim wins, but one to an address does not get the name's clients.
    failover = server(udp_on, admin, "db", ip=ADDRESS)
    await_reached(plain, "db")
    other = server(udp_on, admin, "other", ip=SECOND)
    await_reached(plain, SECOND)
    assert plain("gethostbyname('cache'), reaches('cache')") == [unpack(NOWHERE), "ENETUNREACH"]
    await_reserved(member, ("db", "h2", True), ("cache", "h2", False))
    for actor in (failover, other):
        actor.close()
    await_reserved(member, *both)

    assert "nothing was released" in refusal(admin, "reservations", "release", "db", "typo")
    assert "Each other host follows" in admin.cli("reservations", "release", "DB.appswitch")
    await_reserved(member, ("cache", "h2", False))
    assert "not an AppSwitch address" in member.cli("resolve", f"{ADDRESS}:80")
    assert "this host only" in member.cli("reservations", "release", "--host", "h2")
    assert (reserved(member), reserved(admin)) == (set(), {("cache", "h2", False)})

    # A removal ends them, but a rotation that leaves their host out does not.
    last = server(udp_on, member, "last")
    admin.wait_service("last", 80, count=2)
    admin.cli("members", "remove", "h2")
    await_reserved(admin)
    member.cli("down", "--force")
    await_reserved(admin, ("last", "h4", False))
    for actor in (last, plain):
        actor.close()
    admin.control("trust", "rotate", "--force")
    assert [row["name"] for row in admin.cli("trust", "-o", "json")["hosts"] if row["state"] == "enrolled"] == ["h1"]
    admin.cli("down")
    admin.up()
    assert "reservations release --host h4" in refusal(admin, "members", "remove", "h4")
    assert "Released 1 reservation." in admin.cli("reservations", "release", "last")


def test_a_lookup_of_the_other_family_does_not_reach_a_search_domain(hosts, udp_on):
    admin, away = lab = hosts(2, host_class=HostWithDirectory)
    for host in lab:
        host.replace("resolv.conf", "nameserver 127.0.1.1\nsearch corp.test\n")
        host.replace("hosts", "")
    using.secure(lab)
    server(udp_on, away, "db")
    await_reached(caller := client(udp_on, admin), "db")

    def is_forwarded(name, family):
        before = admin.counters()["dns_forwarded"]
        caller(f"outcome_of(lambda: getaddrinfo('{name}', 80, {family}))")
        return admin.counters()["dns_forwarded"] > before

    assert not is_forwarded("db", "AF_INET6")
    away.cli("down", "--force")
    await_reserved(admin, ("db", "h2", False))
    assert not is_forwarded("db", "AF_INET6")
    assert is_forwarded("db.corp.test", "AF_INET")
    admin.cli("reservations", "release", "db")
    assert is_forwarded("db.corp.test.", "AF_INET6")


def test_reservations_hold_behind_a_gateway_and_queries_never_bypass_it(hosts, udp_on):
    admin, member = hosts(2)
    found(admin, "--egress-gateway")
    join(member, admin.token(), "--egress", "gateway")
    db = server(udp_on, member, "db", ip=ADDRESS)
    admin.wait_service("db", 80, count=2)
    assert "seeds" not in json.loads(Path(using.memory(admin)).read_text())
    caller = client(udp_on, member)
    gone = server(udp_on, member, "gone", ip=SECOND)
    admin.wait_service("gone", 80, count=2)
    member.cli("down", "--force")
    await_reserved(admin, ("db", "h2", False), ("gone", "h2", False))
    gone.close()
    member.up()
    await_reserved(admin, ("gone", "h2", False))
    member.cli("reservations", "release", "gone")  # on this host only, so that the gateway must refuse the address
    wait_until(lambda: caller(f"reaches('{SECOND}')") and "reserved" in str(admin.ask("denials")), admin.describe)
    for actor in (db, caller):
        actor.close()
    # Without its gateway, a program's queries do not leave by its own host.
    caller = client(udp_on, member)
    admin.cli("down")
    wait_until(lambda: not any(row["gateway"] for row in member.members("alive")), member.describe)
    forwarded = member.counters()["dns_forwarded"]
    assert "Temporary failure" in caller("outcome_of(lambda: getaddrinfo('outside.test', 80))")
    assert member.counters()["dns_forwarded"] == forwarded
    caller.close()
