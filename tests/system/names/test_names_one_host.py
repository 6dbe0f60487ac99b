"""The name of a program that has ended still resolves on its switch, and its clients are refused."""

import socket
from contextlib import closing

import dnslib
import dnslib.server
import pytest

from appswitch.model.address import unpack
from appswitch.model.secure.reservation import NOWHERE
from support import modes, policies
from support.constants import environment_with
from support.program import wait_until
from system.names.ending import REFUSED, await_held, await_refused, held, look_up, run_to_end
from system.secure.using import LEAN, await_reached, client, refusal, server
from system.service.host_directory import HostWithDirectory

pytestmark = pytest.mark.slow

IN_RANGE, REAL, REAL6 = "100.64.7.7", "192.0.2.7", "2001:db8::7"


class Wildcard(dnslib.server.BaseResolver):
    """Gives every name below corp.test the same addresses."""

    def resolve(self, request, handler):
        reply = request.reply()
        records = {dnslib.QTYPE.A: dnslib.A(REAL), dnslib.QTYPE.AAAA: dnslib.AAAA(REAL6)}
        if not request.q.qname.matchSuffix("corp.test"):
            reply.header.rcode = dnslib.RCODE.NXDOMAIN
        elif request.q.qtype in records:
            reply.add_answer(dnslib.RR(request.q.qname, request.q.qtype, rdata=records[request.q.qtype], ttl=60))
        return reply


@pytest.fixture
def behind_wildcard(hosts):
    """A host whose search domain leads every name to `REAL`, where a server listens at port 80."""
    [host] = hosts(1, host_class=HostWithDirectory)
    host.replace("resolv.conf", "nameserver 127.0.1.1\nsearch corp.test\n")
    host.replace("hosts", "")
    host.namespace.ip(f"address add {REAL}/32 dev lo")
    quiet = dnslib.server.DNSLogger("-request,-reply,-truncated,-error")
    resolver = host.namespace.call(lambda: dnslib.server.DNSServer(Wildcard(), "127.0.1.1", 53, logger=quiet))
    resolver.start_thread()
    with closing(resolver.server.socket), host.namespace.call(lambda: socket.create_server((REAL, 80))):
        host.up(*LEAN)
        yield host
        resolver.stop()


def peer_of(actor, name, family="None"):
    return actor(f"outcome_of(lambda: call('{name}', 80, {family}).getpeername()[0])")


@pytest.mark.security
def test_the_client_of_a_restarting_server_does_not_reach_a_wildcards_server(behind_wildcard, udp_on):
    host = behind_wildcard
    db, caller = server(udp_on, host, "db"), client(udp_on, host)
    address = peer_of(caller, "db")
    assert caller("{gethostbyname('db') for _ in range(200)}.pop()") == address  # the kernel now repeats the answer
    db.close()
    await_held(host, "db")
    assert (caller("gethostbyname('db')"), peer_of(caller, "db"), caller("ask('db', 80)")) == (
        address,
        REFUSED,
        REFUSED,
    )
    assert REAL6 not in str(caller("outcome_of(lambda: getaddrinfo('db', 80, AF_INET6))"))
    assert REAL6 in str(caller("getaddrinfo('other', 80, AF_INET6)"))

    db = server(udp_on, host, "db")
    assert (caller("reaches('db')"), held(host)) == (True, set())
    db.close()
    await_held(host, "db")
    assert caller("{gethostbyname('db') for _ in range(200)}.pop()") == address
    assert "Released 1 reservation." in host.cli("reservations", "release", "db")
    assert peer_of(caller, "db") == REAL


def test_a_mock_leaves_its_name_and_address_to_the_real_server(behind_wildcard, udp_on):
    host = behind_wildcard
    caller = client(udp_on, host)
    run_to_end(host, "pay.corp.test")
    run_to_end(host, ip=REAL)
    run_to_end(host)
    run_to_end(host, "db", ip=REAL)
    await_held(host, "db")
    assert (peer_of(caller, "pay.corp.test"), peer_of(caller, REAL), peer_of(caller, "db")) == (REAL, REAL, REFUSED)

    # A client that keeps the answer, as nginx does, reaches the program when it is back.
    meanwhile = look_up(caller, "db")
    server(udp_on, host, "db", ip=REAL)
    assert (look_up(caller, "db"), caller(f"reaches('{meanwhile}')")) == (REAL, True)


def test_an_ended_programs_name_is_refused_until_its_time_is_up(new_switch, udp_on):
    switch = new_switch()
    folder = switch.base / "constants"
    folder.mkdir(mode=0o755)
    switch.up(*LEAN, env=environment_with(folder, {"model.holds.HOLD_TIME": 6.0}))
    caller = client(udp_on, switch)
    run_to_end(switch, "db")
    await_held(switch, "db")
    address = look_up(caller, "db")
    alias = f"fd61:7070:7377:6974:6368::{address}"
    assert caller(f"reaches('db'), reaches('{alias}'), ask('db', 80)") == [REFUSED] * 3
    assert caller(f"gethostbyaddr('{address}')[0]") == "db.appswitch"
    await_held(switch)
    assert (look_up(caller, "db"), caller(f"reaches('{address}')")) == (None, "EHOSTUNREACH")


def test_commands_show_the_name_but_take_it_for_no_service(switch, udp_on):
    run_to_end(switch, "db")
    await_held(switch, "db")
    assert "its program has ended (ECONNREFUSED)" in switch.control("resolve", "db:80", status=1).stdout
    [row] = switch.cli("reservations", "-o", "json")
    assert 500 < row["expires_in"] <= 600
    assert "refuses clients" in switch.cli("reservations")
    assert (switch.ask("ps"), switch.ask("services")) == ([], [])
    assert client(udp_on, switch)("reaches('db')") == REFUSED
    [flow] = wait_until(lambda: switch.cli("flows", "-o", "json"), switch.describe)
    assert (flow["service"], flow["rule"]) == ("db", "its program has ended")
    assert switch.control("wait", "db:80", "--timeout", "0.2").returncode == 1
    assert "nothing was released" in refusal(switch, "reservations", "release", "db", "typo")

    waiting = client(udp_on, switch, options=["--wait-for", "db:80"])
    waiting.begin("reaches('db')")
    wait_until(switch.parked, switch.describe)
    server(udp_on, switch, "db")
    assert waiting.end() is True


@pytest.mark.security
def test_any_live_program_outranks_it_and_users_keep_to_their_own(hosts, udp_on, tmp_path):
    [host] = hosts(1, mode=modes.MODES[2])
    host.up(*LEAN, env=environment_with(tmp_path, {"model.holds.MAX_PER_USER": 3}))
    caller = client(udp_on, host)
    for name, ip in ("db", None), ("cache", IN_RANGE), ("kept", None):
        run_to_end(host, name, ip=ip, user=modes.MYSELF)
    await_held(host, "db", "cache", "kept")
    assert "another user" in host.control("reservations", "release", "db", user=modes.ORDINARY, status=1).stderr

    successor = server(udp_on, host, "db", ip=IN_RANGE, user=modes.ORDINARY)
    assert (look_up(caller, "db"), caller("reaches('db')")) == (IN_RANGE, True)
    assert look_up(caller, "cache") == unpack(NOWHERE)  # its clients must not reach the new owner of its address
    successor.close()
    await_held(host, "db", "cache", "kept")
    for number in range(4):
        run_to_end(host, f"job{number}", user=modes.ORDINARY)
    await_held(host, "cache", "kept", "job1", "job2", "job3")
    host.cli("reservations", "release", "job1", user=modes.ORDINARY)
    assert look_up(caller, "job1") is None

    policies.apply(host, policies.owner('name = "job*"', 'user = "root"'))
    assert look_up(caller, "job2") is None


@pytest.mark.extended
def test_each_kind_of_client_and_server(hosts, udp_on, kernel_on):
    [host] = hosts(1)
    host.up(*LEAN)
    kinds = [], ["--generator", "ptrace"], ["--egress", "deny"], ["--egress-allow", "git.test"], ["--hosts-cache"]
    callers = [client(udp_on, host, options=options) for options in kinds]
    callers.append(client(kernel_on, host))
    ended = [server(kernel_on, host, "db"), server(udp_on, host, "web", options=["--hostname=web-1"])]
    server(udp_on, host, "web", options=["--hostname=web-2"])
    names = "db", "web-1"
    for caller in callers:
        await_reached(caller, "db")
    before = [look_up(callers[0], name) for name in names]
    for actor in ended:
        actor.close()
    run_to_end(host, "six", ip=REAL6)
    run_to_end(host, ip=IN_RANGE)
    await_held(host, *names, "six", IN_RANGE)
    assert ":" in look_up(callers[0], "six")
    for caller in (*callers, client(kernel_on, host)):
        assert [look_up(caller, name) for name in names] == before
        for target in (*names, "six", IN_RANGE):
            await_refused(caller, target)
        assert caller("reaches('web'), ask('db', 80)") == [True, REFUSED]
    assert client(udp_on, host, options=["--egress-allow", IN_RANGE])(f"reaches('{IN_RANGE}')") == "ENETUNREACH"


@pytest.mark.extended
def test_it_outlasts_an_upgrade_and_a_restart_of_the_switch(switch, udp_on):
    caller, cache = client(udp_on, switch), server(udp_on, switch, "cache")
    run_to_end(switch, "db")
    await_held(switch, "db")
    switch.up("--upgrade")
    assert caller("reaches('db')") == REFUSED
    switch.cli("down", "--force")
    cache.close()
    switch.up()
    await_held(switch, "db", "cache")
    assert caller("reaches('db'), reaches('cache')") == [REFUSED] * 2
