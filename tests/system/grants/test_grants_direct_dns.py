"""A query gets the answer of the server that it was sent to. Some servers echo at port 53, unlike the switch."""

import pytest

from support.internet import RESOLVER
from support.policies import apply, rule
from system.grants.world import CDN, DENIED, GIT4, GIT6, LISTED, OPEN, OTHER_DNS, denials, world
from system.kernel.using import need_hooks

pytestmark = [pytest.mark.slow, pytest.mark.not_in("secure", reason="has one host")]

DIRECT = "--direct-dns"
REACHED = [True, True]
INTERCEPTED = [False, False]
UPDATE = 5 << 11
NXDOMAIN, REFUSED = 3, 5
SECOND_RESOLVER = "198.51.100.55"


@pytest.fixture(scope="module")
def host(internet):
    for address in (LISTED, GIT6, CDN):
        internet.serve(address, 53)
    return internet[0]


def ask(client, server, flags=0x100):
    return client(f"[is_echoed({server!r}, tcp, {flags}) for tcp in (False, True)]")


@pytest.mark.parametrize("generator", ["seccomp", "ptrace"])
def test_the_named_server_is_reached_and_the_configured_ones_know_programs(host, client_on, generator):
    client = client_on(host, name=generator, options=[f"--generator={generator}"])
    assert [ask(client, server) for server in (LISTED, GIT6)] == [REACHED] * 2
    assert client(f"[rcode({generator!r}, {OTHER_DNS!r}, tcp) for tcp in (False, True)]") == [NXDOMAIN] * 2
    for server in ("100.64.0.53", "127.0.0.1", RESOLVER):
        assert client(f"[rcode({generator!r}, {server!r}, tcp) for tcp in (False, True)]") == [0, 0]
    assert client("reach('git.test')") == OPEN
    assert "straight to the network" in host.control("resolve", f"{LISTED}:53", "--as", generator).stdout


def test_each_resolver_of_the_host_answers_for_itself(internet, host, client_on):
    client = client_on(host)
    internet.serve_dns(SECOND_RESOLVER, records={"only.second.test": [CDN]})
    before = host.resolv_conf.read_text()
    host.resolv_conf.write_text(f"{before}nameserver {SECOND_RESOLVER}\n")
    try:
        servers = ["100.64.0.53", SECOND_RESOLVER, RESOLVER] * 2
        assert client(f"[rcode('only.second.test', server) for server in {servers}]") == [NXDOMAIN, 0, NXDOMAIN] * 2
    finally:
        host.resolv_conf.write_text(before)


def test_a_list_must_name_the_port_and_answers_grant_nothing(host, client_on):
    client = client_on(host, "git.test", LISTED, f"{CDN}:1-1024", f"{OTHER_DNS}:53", name="listed", options=[DIRECT])
    assert client(f"[reach({LISTED!r}, 53), reach({CDN!r}, 53), reach({LISTED!r})]") == [DENIED, DENIED, OPEN]
    assert denials(host, "listed")[LISTED, 53].endswith(f"add --egress-allow {LISTED}:53")
    host.cli("allow", "listed", f"{LISTED}:53", f"{CDN}:53")
    assert client(f"[reach({LISTED!r}, 53), reach({CDN!r}, 53), reach({LISTED!r}), reach({CDN!r})]") == [OPEN] * 4

    assert client(f"[rcode('git.test', {OTHER_DNS!r}, tcp) for tcp in (False, True)]") == [0, 0]
    assert client(f"[reach({GIT4!r}), rcode('git.test'), reach({GIT4!r})]") == [DENIED, 0, OPEN]
    assert client_on(host, options=[DIRECT, "--egress=deny"])(f"reach({LISTED!r}, 53)") == DENIED


def test_an_update_reaches_the_hosts_resolver_only_with_the_option(internet, host, client_on):
    hinted, direct = client_on(host, name="hinted"), client_on(host, options=[DIRECT])
    internet.asked.clear()
    ask(hinted, RESOLVER, UPDATE)
    assert internet.asked == []
    rules = {row["rule"] for row in host.ask("flows")["flows"] if row["client"] == "hinted"}
    assert rules == {f"the switch intercepted a DNS update: to reach this server, add {DIRECT}"}
    ask(direct, RESOLVER, UPDATE)
    assert internet.asked == ["git.test"] * 2


@pytest.mark.parametrize("generator", ["seccomp", "kernel"])
def test_the_policy_and_the_switchs_setting_apply(appswitch_command, client_on, generator):
    if generator == "kernel":
        need_hooks()
    with world(appswitch_command) as internet:
        [host] = internet
        internet.serve(LISTED, 53)
        host.up()
        client = client_on(host, options=[DIRECT, f"--generator={generator}"])
        assert ask(client, LISTED) == REACHED
        client(f"kept = [connected({LISTED!r}, 53, kind) for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM)]")
        assert client("list(map(echoes, kept))") == OPEN
        plain = client_on(host, options=[f"--generator={generator}"])
        refusals = f"[rcode('git.test', {OTHER_DNS!r}, tcp) for tcp in (False, True)]"
        apply(host, rule("deny", "", "domain = 'evil.test'"))  # another server's answer would lead past this rule
        assert (plain(refusals), client(refusals)) == ([REFUSED] * 2, [0, 0])
        apply(host, "default = 'allow'\n" + rule("deny", "", "outside = true, port = 53"), "--cut")
        assert "ok" not in client(f"[*map(echoes, kept), *reach({LISTED!r}, 53)]")
        assert client("reach('git.test')") == OPEN

        host.cli("down", "--force")
        host.up("--dns-forward=allowed")
        assert (ask(client, LISTED), client(refusals)) == (INTERCEPTED, [REFUSED] * 2)
        assert "the switch has --dns-forward allowed" in host.control("run", DIRECT, "--", "true").stderr
