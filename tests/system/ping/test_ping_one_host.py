"""Pings to a program's own addresses, to other programs of its host, and to the outside."""

import re
from pathlib import Path

import pytest

from support import launcher
from support.needs import need
from support.policies import rule
from support.program import wait_until
from system.faults import injecting
from system.grants.world import CDN, EVIL, GIT4, GIT6
from system.kernel.using import need_hooks
from system.ping.using import ALL_GROUPS, GROUP_RANGE, NO_GROUP, as_ipv6, denials, echo_requests, flows

pytestmark = pytest.mark.slow
DENY_BY_DEFAULT = 'default = "deny"\n'


@pytest.mark.parametrize("ip", ["100.64.9.1", "fd00:9::1"])
def test_every_kind_of_destination_replies(host, pinger_on, ip):
    pinger_on(host, "idle", ip="100.64.9.2")
    pinger_on(host, "six", ip="fd00:9::2")
    name = "me6" if ":" in ip else "me4"
    client = pinger_on(host, name, ip=ip)
    own = ip if ":" in ip else as_ipv6(ip)
    for to in ("127.0.0.1", "::1", name, own, "idle", as_ipv6("100.64.9.2"), "six", GIT4, GIT6, "git.test"):
        assert [client(f"ping({to!r}, size={size})") for size in (0, 57, 65000)] == ["reply"] * 3, to
    assert {verdict for verdict, _ in flows(host, name)} == {"allowed"}
    assert " ping " in host.cli("flows", "--from", name)


def test_pings_to_absent_neighbours_displace_none_to_a_live_host(host, pinger_on):
    assert pinger_on(host)(f"pinging['among_absent_neighbours']({GIT4!r}, '10.77.0')") == "reply"


def test_an_address_without_a_program_is_unreachable(host, pinger_on):
    client = pinger_on(host, "seeker")
    server = pinger_on(host, "brief", ip="100.64.7.7")
    assert [client(f"ping('100.64.7.{last}')") for last in (7, 8)] == ["reply", "unreachable"]
    server.close()
    wait_until(lambda: client("ping('100.64.7.7')") == "unreachable", lambda: "the end of the program")
    assert any("no program has this address" in reason for _, reason in flows(host, "seeker"))


@pytest.mark.security
def test_a_program_without_a_name_does_not_reply(host, pinger_on):
    unnamed = pinger_on(host)
    [address] = [row["vip"] for row in host.ask("ps") if row["pid"] == unnamed.pid]
    assert [each(f"ping({address!r})") for each in (unnamed, pinger_on(host, "curious"))] == ["reply", "unreachable"]


def test_an_instances_address_replies(host, pinger_on):
    pinger_on(host, "quorum", "--hostname=quorum-1")
    assert pinger_on(host, "quorum", "--hostname=quorum-2")("[ping('quorum-1'), ping('quorum-2')]") == ["reply"] * 2


@pytest.mark.parametrize("generator", ["seccomp", "ptrace", "kernel"])
def test_iputils_under_each_generator(host, pinger_on, generator):
    options, user = [f"--generator={generator}"], None
    if generator == "kernel":
        need_hooks()
        user, owner = host.mode.switch_owner, host.mode.program_owner
        if user.uid:
            assert "root" in host.check(["true"], options=options, status=125).stderr
            return
        options.append(f"--user={owner.uid}:{owner.gid}")
    host.run(["sh", "-c", "echo up; exec sleep 600"], name=generator, options=options, user=user).wait_output("up")
    pinger_on(host, "six", ip="fd00:9::2")
    destinations = f"localhost ::1 {generator} six {GIT4} {GIT6}"
    script = f"for to in {destinations}; do {need('ping')} -n -c1 -w30 $to || exit; done"
    assert host.check(["sh", "-c", script], options=options, user=user, status=0).stdout.count(" 1 received") == 6
    denied = host.check(["ping", "-n", "-c1", generator], options=options, tags=["group=guests"], user=user, status=1)
    assert "Packet filtered" in denied.stdout


@pytest.mark.parametrize("generator", ["seccomp", "ptrace"])
def test_only_root_pings_with_a_raw_socket_and_the_policy_applies(host, pinger_on, generator):
    name, options = f"raw-{generator}", [f"--generator={generator}"]
    pinger_on(host, name, tags=["group=shop"])
    ping = [need("busybox"), "ping", "-c1", "-W30", name]
    result = host.check(ping, options=options, tags=["group=shop"])
    if host.mode.program_owner.uid:
        assert "permission denied" in result.stderr
        return
    assert "1 packets received" in result.stdout
    guest = host.run(ping, name=f"{name}-guest", options=options, tags=["group=guests"])
    wait_until(lambda: denials(host, f"{name}-guest"), lambda: str(guest))
    guest.stop()


@pytest.mark.parametrize("protocol", ["IPPROTO_UDP", "IPPROTO_ICMPV6"])
def test_the_source_of_an_outside_ipv6_address_can_be_bound(host, pinger_on, protocol):
    program = pinger_on(host)
    program(f"probe = socket(AF_INET6, SOCK_DGRAM); probe.connect(({GIT6!r}, 7))")
    program(f"sock = socket(AF_INET6, SOCK_DGRAM, {protocol}); sock.bind((probe.getsockname()[0], 0))")
    message, port = (b"echo", 7) if protocol == "IPPROTO_UDP" else (b"\x80" + bytes(7) + b"echo", 0)
    program(f"sock.settimeout(TIMEOUT); sock.sendto({message}, ({GIT6!r}, {port}))")
    assert program("sock.recv(100).endswith(b'echo')")


@launcher.with_compiled_parts
def test_both_launchers_allow_icmp_sockets(host, appswitch_command):
    person = host.mode.program_owner
    compiled = launcher.launcher_of(appswitch_command(person))
    ping = [need("ping"), "-n", "-c1", "127.0.0.1"]
    program = host.start(launcher.without_python(compiled, "--", *ping), "compiled", person)
    program.wait()
    assert " 1 received" in program.output(), program
    assert " 1 received" in host.check(ping, env={"APPSWITCH_WITHOUT": "launcher"}).stdout


def test_routers_errors_and_the_replys_hop_limit_come_back(internet, host, pinger_on):
    outside, client = internet.outside, pinger_on(host, "tracer")
    outside.sysctl("net/ipv4/ip_forward", 1)
    outside.sysctl("net/ipv6/conf/all/forwarding", 1)
    outside.sysctl("net/ipv4/icmp_ratelimit", 0)
    outside.sysctl("net/ipv4/ip_default_ttl", 99)
    outside.ip_batch(
        "link add onward up type veth peer name end",
        "link set end up",
        "route add 198.18.0.0/24 dev onward",
        "route add 2001:db8:1::/64 dev onward",
        "route add prohibit 2001:db8:2::/64",
    )
    assert client("ping('198.18.0.1', hops=1)") == "time exceeded at 10.77.0.254"
    assert client("ping('2001:db8:1::1', hops=1)") == "time exceeded at fd77::fe"
    assert client("ping('2001:db8:2::1')") == "filtered"
    assert "ttl=99" in host.check([need("ping"), "-n", "-c1", GIT4], status=0).stdout


@pytest.mark.security
@pytest.mark.parametrize("listens", [False, True])
def test_another_group_gets_no_reply(host, pinger_on, listens):
    server = pinger_on(host, f"shop{listens:d}", ip=f"100.64.6.{listens + 1}", tags=["group=shop"])
    if listens:
        server("kept = listen(80)")
    member, guest = (pinger_on(host, f"{group}-{listens:d}", tags=[f"group={group}"]) for group in ("shop", "guests"))
    calls = f"[ping('shop{listens:d}'), ping('{as_ipv6(f'100.64.6.{listens + 1}')}')]"
    assert (member(calls), guest(calls)) == (["reply"] * 2, ["filtered"] * 2)
    assert all("group" in each for each in denials(host, f"guests-{listens:d}") or [""])
    host.cli("tag", f"shop{listens:d}", "group=guests")
    assert guest(calls) == ["reply"] * 2


@pytest.mark.security
def test_a_rule_with_a_port_counts_only_if_that_is_served(host, pinger_on, apply_policy):
    server, client = pinger_on(host, "db"), pinger_on(host, "api")
    apply_policy(host, DENY_BY_DEFAULT + rule("allow", "name = 'api'", "port = 5432"))
    server("other, private = listen(80), listen(5432, '127.0.0.1')")
    assert client(f"[ping('db'), ping('{GIT4}')]") == ["filtered"] * 2
    server("private.close(); served = listen(5432)")
    assert client("ping('db')") == "reply"
    assert pinger_on(host, "stranger")("ping('db')") == "filtered"


@pytest.mark.security
def test_rules_that_together_deny_every_connection_deny_ping(host, pinger_on, apply_policy):
    def denying(*protocols):
        sides = [f"{side}protocol = '{each}'" for each in protocols for side in ("", "outside = true, ")]
        return "".join(rule("deny", "name = 'closed'", side) for side in sides)

    pinger_on(host, "target")
    client = pinger_on(host, "closed")
    for protocols, expected in ((["tcp"], "reply"), (["tcp", "udp"], "filtered")):
        apply_policy(host, denying(*protocols))
        assert client(f"[ping('target'), ping('{GIT4}')]") == [expected] * 2


@pytest.mark.security
def test_allow_lists_and_egress_deny_let_no_request_out(internet, host, pinger_on):
    listed = pinger_on(host, "listed", "--egress-allow=git.test", "--egress-allow=shared.test:443")
    denied = pinger_on(host, "denied", "--egress=deny")
    with internet.capture() as captured:
        assert listed(f"[ping('{EVIL}'), ping('shared.test'), ping('{GIT4}')]") == ["filtered"] * 3
        assert denied(f"[ping('{GIT4}'), ping('{GIT6}')]") == ["filtered"] * 2
        assert not echo_requests(captured())
        assert listed("[ping('git.test', 4), ping('git.test', 6)]") == ["reply"] * 2
        assert len(echo_requests(captured())) == 2
    advice = "not in the allow list: add --egress-allow "
    assert denials(host, "listed") == [advice + each for each in (EVIL, "shared.test", GIT4)]
    assert re.search(rf"shared.test +{CDN} +ping ", host.cli("denials"))
    host.cli("allow", "listed", "shared.test")
    assert listed("ping('shared.test')") == "reply"


def test_an_audit_records_what_a_list_needs(host, pinger_on):
    assert pinger_on(host, "audited", "--egress-audit")(f"[ping('git.test', 4), ping('{EVIL}')]") == ["reply"] * 2
    suggested = host.cli("policy", "suggest", "--allow-list", "audited")
    assert [line.split()[0] for line in suggested.splitlines() if not line.startswith("#")] == ["git.test", EVIL]


@pytest.mark.security
def test_no_request_bypasses_a_proxy(internet, host, pinger_on):
    client = pinger_on(host, "proxied", f"--egress-proxy=http://{CDN}:7", env={"no_proxy": EVIL})
    with internet.capture() as captured:
        assert client(f"ping('{GIT4}')") == "filtered"
        assert not echo_requests(captured())
    assert "the proxy carries only TCP" in flows(host, "proxied")[0][1]
    assert client(f"ping('{EVIL}')") == "reply"


@pytest.mark.security
def test_a_host_that_forbids_icmp_sockets_lets_only_root_out(host, pinger_on):
    host.namespace.sysctl(GROUP_RANGE, NO_GROUP)
    try:
        results = pinger_on(host, "forbidden")(f"[ping('{GIT4}'), ping('{GIT6}')]")
    finally:
        host.namespace.sysctl(GROUP_RANGE, ALL_GROUPS)
    is_root = host.mode.program_owner.uid == 0
    assert results == ["reply" if is_root else "filtered"] * 2
    assert is_root or "net.ipv4.ping_group_range" in flows(host, "forbidden")[0][1]


@pytest.mark.security
def test_a_program_gets_only_the_replies_to_its_own_requests(host, pinger_on):
    host.namespace.sysctl(GROUP_RANGE, ALL_GROUPS if host.mode.program_owner.uid else NO_GROUP)  # root's are raw
    try:
        first, second = pinger_on(host), pinger_on(host)
        for client, text in ((first, "first"), (second, "secret"), (first, "again")):
            client(f"own = globals().get('own') or Pinger('{GIT4}', identifier=7); own.send(b'{text}')")
            assert client("own.receive()[1].decode()") == text
    finally:
        host.namespace.sysctl(GROUP_RANGE, ALL_GROUPS)


def test_faults_apply_after_the_access_checks(host, pinger_on):
    pinger_on(host, "flaky", tags=["group=a"])
    client, stranger = pinger_on(host, "victim", tags=["group=a"]), pinger_on(host, tags=["group=b"])
    injecting.add(host, "flaky:80")
    injecting.add(host, "flaky", first=1)
    injecting.add(host, "git.test", "hang", first=1)
    assert stranger("ping('flaky')") == "filtered"
    assert client("[ping('flaky'), ping('flaky')]") == ["refused", "reply"]
    client("own = Pinger('git.test'); own.send(b'', 1); own.send(b'', 2)")
    assert client("own.receive()[0]") == 2
    assert injecting.clear(host) == [0, 1, 1]
    assert [verdict for verdict, _ in injecting.reasons(host, "victim")] == ["refused", "failed"]


@pytest.mark.security
def test_a_flood_does_not_displace_the_records_of_others(host, pinger_on):
    pinger_on(host, "walled", tags=["group=a"])
    quiet, loud = (pinger_on(host, name, tags=["group=b"]) for name in ("quiet", "loud"))
    assert quiet("ping('walled')") == "filtered"
    for _ in range(8):  # each round fits into the device's queue
        assert loud("flood('walled', 400) or ping('walled')") == "filtered"
    assert len(flows(host, "quiet")) == 1
    assert len(flows(host, "loud")) < 100


@pytest.mark.security
def test_a_flood_takes_one_socket_and_others_are_served(host, pinger_on):
    def open_files():
        return len(list(Path(f"/proc/{host.role('relay')}/fd").iterdir()))

    loud, other = pinger_on(host), pinger_on(host)
    assert [each(f"ping('{GIT4}')") for each in (loud, other)] == ["reply"] * 2
    before = open_files()
    loud("stop = threading.Event()")
    loud(f"threading.Thread(target=lambda: [flood('{GIT4}', 1000) for _ in iter(stop.is_set, True)]).start()")
    assert other("{ping('git.test') for _ in range(50)} == {'reply'}")
    assert open_files() < before + 10
    loud("stop.set()")
