"""A program's TCP and lookups follow its own routes, and never skip its own firewall rules or the host's."""

import os
import signal
import subprocess

import pytest

from support import modes
from support.internet import RESOLVER, Internet, destinations
from support.needs import need
from support.policies import apply, rule
from support.program import DEADLINE, wait_until
from support.switch import Switch
from system.hosts.conftest import actor_file, actor_on

__all__ = ["actor_file", "actor_on"]

pytestmark = pytest.mark.slow

SITE, SITE6, OTHER_SITE, VPN_SERVER = "203.0.113.7", "2001:db8::7", "203.0.113.8", "203.0.113.94"
INSIDE, INSIDE6 = "10.8.0.2", "fd08::2"
REFUSED = "has added firewall rules"
CHAIN = "nft 'add table inet t; add chain inet t c {{ type filter hook {} priority 0; }}; add rule inet t c {}'"


@pytest.fixture(scope="module")
def internet(appswitch_command):
    if modes.MYSELF.uid != 0:
        pytest.skip("hosts of a test's own need root")
    made = Internet(appswitch_command, mode=modes.MODES[0])
    try:
        made[0].up("--workers", "1", "--socket-mode", "0666")
        made.records["site.test"] = [SITE]
        for address in (SITE, SITE6, OTHER_SITE):
            made.serve(address, 7)
        yield made
    finally:
        made.close()


@pytest.fixture
def add_tunnel(internet):
    """Return a function that gives a program the device `vpn0`, which leads to the outside past its host."""
    added = []

    def add(actor, *routes):
        actor("None")  # once it answers, it has its namespace
        internet.outside.ip_batch(
            f"link add far up type veth peer name vpn0 netns {actor.pid}",
            "address add 10.8.0.1/24 dev far",
            "address add fd08::1/64 dev far nodad",
        )
        added.append(actor)
        setup = ["link set vpn0 up", f"address add {INSIDE}/24 dev vpn0", f"address add {INSIDE6}/64 dev vpn0 nodad"]
        setup += (f"route add {route} via {'fd08::1' if ':' in route else '10.8.0.1'}" for route in routes)
        in_namespace(actor, "ip -batch -", "\n".join(setup))

    yield add
    if added:
        subprocess.run([*internet.outside.enter(), "ip", "link", "delete", "far"], capture_output=True)


def in_namespace(actor, script, text=""):
    actor("None")  # once it answers, it has its namespace
    command = [need("nsenter"), f"--net=/proc/{actor.pid}/ns/net", "sh", "-ec", script]
    subprocess.run(command, input=text, text=True, check=True, timeout=DEADLINE)


def source_of(actor, address=SITE, port=7):
    """Return the address from which the program exchanges data with an echo server."""
    actor(f"s = call('{address}', {port}); s.sendall(b'?'); assert s.recv(1) == b'?'")
    return actor("s.getsockname()[0]")


def error_of(actor, address=SITE):
    return actor.errno(f"call('{address}', 7).close()")


def sent_by_host(internet, action):
    """Return the outside addresses that the host sends to during an action."""
    with internet.capture() as packets:
        action()
        return destinations(packets())


@pytest.mark.parametrize("generator", ["seccomp", "ptrace"])
def test_tcp_follows_the_routes_into_a_tunnel(internet, actor_on, add_tunnel, generator):
    program = actor_on(internet[0], options=[f"--generator={generator}"])
    before = [source_of(program, address) for address in (SITE, SITE, SITE6, SITE6)]  # the core repeats these
    program("s.shutdown(SHUT_WR); s.recv(1); s.close()")
    add_tunnel(program, SITE, SITE6)
    sources = []
    sites = (SITE, SITE6, f"::ffff:{SITE}", OTHER_SITE)
    assert sent_by_host(internet, lambda: sources.extend(source_of(program, each) for each in sites)) == {OTHER_SITE}
    assert sources == [INSIDE, INSIDE6, f"::ffff:{INSIDE}", before[0]]
    assert program.errno(f"call('{SITE}', 8)") == "ECONNREFUSED"
    program(f"s, _ = begin_call('{SITE}', 8); events(s)")
    assert program.errno(f"s.connect(('{SITE}', 8))") == "ECONNREFUSED"
    program(f"listener = listen(80); own = call('{INSIDE}', 80); take(listener)")
    in_namespace(program, f"ip route replace prohibit {SITE}")
    assert error_of(program) == "EACCES"
    in_namespace(program, f"ip route delete {SITE}; ip link delete vpn0")
    assert source_of(program) == before[0]
    assert program.program.errors() == ""


def test_routing_rules_and_a_sockets_own_choices_count(internet, actor_on, add_tunnel):
    program = actor_on(internet[0])
    add_tunnel(program)
    in_namespace(program, "ip route add default via 10.8.0.1 table 9; ip rule add not fwmark 9 table 9")
    assert source_of(program) == INSIDE
    for option in ("SO_MARK, 9", "SO_BINDTODEVICE, b'as0'"):
        program(f"s = socket(); s.setsockopt(SOL_SOCKET, {option})")
        assert sent_by_host(internet, lambda: program(f"s.connect(('{SITE}', 7))")) == {SITE}
    program("l = socket(); l.setsockopt(SOL_SOCKET, SO_BINDTODEVICE, b'vpn0')")
    assert program.errno("l.listen()") == "ENOTSUP"


def test_a_delayed_connect_takes_the_tunnel_and_a_policy_cuts_it(internet, actor_on, add_tunnel):
    host = internet[0]
    program = actor_on(host, "late")
    add_tunnel(program, SITE)
    assert source_of(program) == INSIDE
    program("first = s")
    host.cli("fault", "add", "--from", "late", "--to", f"{SITE}:7", "--connect-delay", "10ms", "--first", "1")
    assert sent_by_host(internet, lambda: source_of(program)) == set()
    apply(host, rule("deny", "name = 'late'", "outside = true"), "--cut")
    try:
        assert program.errno("first.sendall(b'?'); first.recv(1)") == "ECONNRESET"
        assert error_of(program) == "EACCES"
    finally:
        apply(host, "default = 'group'")


def test_lookups_follow_the_routes_to_their_resolver(internet, actor_on, add_tunnel):
    program = actor_on(internet[0], "asker")
    look_up = "assert gethostbyname('site.test.') == '203.0.113.7'"
    over_tcp = f"s = call('{RESOLVER}', 53); assert s.getsockname()[0] == '{INSIDE}'"
    add_tunnel(program, SITE)
    assert sent_by_host(internet, lambda: program(look_up)) == {RESOLVER}
    in_namespace(program, "ip route add 0.0.0.0/1 via 10.8.0.1; ip route add 128.0.0.0/1 via 10.8.0.1")
    assert sent_by_host(internet, lambda: [program(look_up), program(over_tcp)]) == set()
    assert program("gethostbyname('asker')").startswith("100.")
    in_namespace(program, f"ip route add prohibit {RESOLVER}")
    assert sent_by_host(internet, lambda: program("outcome_of(lambda: gethostbyname('site.test.'))")) == set()


def test_firewall_rules_hold_in_the_tunnel_and_refuse_the_rest(internet, actor_on, add_tunnel):
    program, other = (actor_on(internet[0]) for _ in range(2))
    assert [error_of(program) for _ in range(2)] == [None] * 2
    for harmless in (("forward", "drop"), ("output", "counter accept"), ("output", "udp dport 9 drop")):
        in_namespace(program, CHAIN.format(*harmless))
        assert error_of(program) is None
        in_namespace(program, "nft flush ruleset")
    reject = CHAIN.format("output", f"ip daddr {SITE} reject with tcp reset; add rule inet t c tcp dport 53 drop")
    assert program(f"__import__('os').system({reject!r})") == 0
    assert [error_of(program, each) for each in (SITE, SITE6, OTHER_SITE)] == ["EACCES", None, None]
    assert program.errno(f"call('{RESOLVER}', 53)") == "EACCES"
    assert program.program.errors().count(REFUSED) == 1
    assert error_of(other) is None
    add_tunnel(program, SITE, OTHER_SITE)
    assert (error_of(program), source_of(program, OTHER_SITE)) == ("ECONNREFUSED", INSIDE)
    in_namespace(program, "nft flush ruleset")
    assert error_of(program, SITE6) is None


#: Rules for `nft`, each after its hook, or for iptables. The kernel decides whether they stop a connection to SITE.
RULES = [
    *(f"output ip daddr {each} drop" for each in (SITE, OTHER_SITE, "203.0.0.0/16", "203.0.113.8/29", f"!= {SITE}")),
    *(f"output tcp dport {each} drop" for each in ("7", "8", "< 7", "<= 7", "> 7", ">= 7", "1-6", "!= 1-6", "!= 7")),
    *(f"input {each} drop" for each in (f"ip saddr {SITE}", f"ip saddr {OTHER_SITE}", "tcp dport 22", "tcp sport 7")),
    *(
        f"output {each} drop"
        for each in (f"ip6 daddr {SITE6}", "ip protocol udp", "ip daddr { 1.1.1.1, " + SITE + " }")
    ),
    *(f"output {each} accept; add rule inet t c drop" for each in (f"ip daddr {SITE}", "tcp dport 8", "oif lo")),
    *(f"input ct state {each} accept; add rule inet t c drop" for each in ("established,related", "new")),
    *(f"iptables-nft -A OUTPUT -d {each} -p tcp --dport 7 -j REJECT" for each in (SITE, OTHER_SITE)),
    "iptables-nft -t nat -A POSTROUTING -s 10.8.0.0/24 -j MASQUERADE",
    "iptables-nft -t nat -A PREROUTING -p tcp -j REDIRECT --to-ports 9",
    "iptables-nft -t nat -A OUTPUT -p tcp -j REDIRECT --to-ports 9",
]


def test_exactly_the_connections_that_a_rule_would_stop_are_refused(internet, actor_on, add_tunnel):
    need("iptables")
    tunnelled, program = (actor_on(internet[0]) for _ in range(2))
    add_tunnel(tunnelled, SITE)
    natively, refused = [], []
    for each in RULES:
        script = each if each.startswith("iptables") else CHAIN.format(*each.split(" ", 1))
        for actor in (tunnelled, program):
            in_namespace(actor, f"nft flush ruleset; {script}")
        refused += [each] * (error_of(program) is not None)
        timeout = 0.05 if each in refused else DEADLINE  # a dropped packet gives no event
        tunnelled(f"s = socket(); s.settimeout({timeout}); code = s.connect_ex(('{SITE}', 7)); s.close()")
        natively += [each] * (tunnelled("code") != 0)
    assert refused == natively
    assert 10 < len(refused) < len(RULES) - 10


def test_a_user_who_is_root_in_the_namespace_keeps_the_rules_too(appswitch_command, python, far_canary):
    connect = f"import socket; print(socket.socket().connect_ex({(far_canary.words[0], int(far_canary.words[1]))}))"
    script = f'{python} -S -c "{connect}"'
    switch = Switch(modes.MODES[1], appswitch_command)
    try:
        switch.up()
        line = switch.command_line(["sh", "-c", f"{script}; {CHAIN.format('output', 'drop')}; {script}"])
        program = switch.start([need("unshare"), "--map-root-user", *line], "mapped", modes.ORDINARY)
        assert (program.wait(), program.output().split()) == (0, ["0", "13"]), program.errors()
    finally:
        switch.close()


def test_a_new_worker_finds_earlier_routes_and_one_whose_report_was_lost(internet, actor_on):
    program = actor_on(internet[0])
    in_namespace(program, f"ip route add unreachable {SITE}")
    internet[0].up("--upgrade")
    assert (error_of(program), error_of(program, SITE6), error_of(program, SITE6)) == ("EHOSTUNREACH", None, None)
    worker = os.pidfd_open(internet[0].role("worker-0"))
    changes = "".join(f"link set as0 mtu {60000 + number}\n" for number in range(500))
    signal.pidfd_send_signal(worker, signal.SIGSTOP)
    try:
        in_namespace(program, f"ip -batch -; ip route add prohibit {SITE6}", changes)
    finally:
        signal.pidfd_send_signal(worker, signal.SIGCONT)
        os.close(worker)
    assert error_of(program, SITE6) == "EACCES"


@pytest.mark.parametrize("options", [["--user", "0:4711"], ["--user", "65534:4711"]], ids=["root", "user"])
def test_the_hosts_rules_by_group_see_the_programs_group(internet, actor_on, options):
    host = internet[0]
    program, other = actor_on(host, options=options), actor_on(host)
    host.namespace.do("sh", "-c", CHAIN.format("output", "meta skgid 4711 th dport 7 reject"))
    try:
        datagram = f"s = socket(AF_INET, SOCK_DGRAM); s.settimeout(TIMEOUT); s.connect(('{SITE}', 7)); s.send(b'?')"
        assert [error_of(program) for _ in range(2)] == ["ECONNREFUSED"] * 2
        assert program.errno(f"call('{SITE}', 7, bind=('', 0))") == "ECONNREFUSED"  # the core leaves this to Python
        assert program.errno(f"{datagram}; s.recv(1)") is not None
        assert (error_of(other), other.errno(f"{datagram}; s.recv(1)")) == (None, None)
    finally:
        host.namespace.do("nft", "delete", "table", "inet", "t")


def test_run_is_refused_in_another_network_namespace(internet):
    host = internet[0]
    for options in ([], ["--generator=ptrace"]):  # the launcher starts only the first
        program = host.start(
            [need("unshare"), "--net", *host.command_line(["true"], options=options)], "run", modes.MYSELF
        )
        assert (program.wait(), "needs the switch's network namespace" in program.errors()) == (125, True)


def test_openvpn(internet, actor_on):
    openvpn, host = need("openvpn"), internet[0]
    common = [openvpn, "--dev", "tun", "--cipher", "none", "--auth", "none", "--disable-dco"]
    internet.add_address(VPN_SERVER)
    server_command = [*internet.outside.enter(), *common, "--local", VPN_SERVER, "--ifconfig", "10.9.0.1", "10.9.0.2"]
    client = [*common, "--remote", VPN_SERVER, "--nobind", "--ifconfig", "10.9.0.2", "10.9.0.1", "--route", SITE]
    with subprocess.Popen(server_command, stdout=subprocess.DEVNULL) as server:
        try:
            program = actor_on(host)
            program(f"import subprocess; vpn = subprocess.Popen({[*client, '--ping', '1']}, stdout=2)")
            wait_until(lambda: "Initialization Sequence Completed" in program.program.errors(), lambda: str(program))
            assert sent_by_host(internet, lambda: source_of(program)) == {VPN_SERVER}
            program("vpn.terminate(); vpn.wait()")
        finally:
            server.terminate()
