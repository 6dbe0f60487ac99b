"""`--direct-dns`: port 53 of an outside address is ordinary traffic. Some servers echo there, unlike the switch."""

import pytest

from support.policies import apply, rule
from system.grants.world import CDN, DENIED, GIT4, GIT6, LISTED, OPEN, OTHER_DNS, denials, world
from system.kernel.using import need_hooks

pytestmark = [pytest.mark.slow, pytest.mark.not_in("secure", reason="has one host")]

DIRECT = "--direct-dns"
REACHED = [True, True]
INTERCEPTED = [False, False]
UPDATE = 5 << 11


@pytest.fixture(scope="module")
def host(internet):
    for address in (LISTED, GIT6, CDN):
        internet.serve(address, 53)
    return internet[0]


def ask(client, server, flags=0x100):
    return client(f"[is_echoed({server!r}, tcp, {flags}) for tcp in (False, True)]")


@pytest.mark.parametrize("generator", ["seccomp", "ptrace"])
def test_only_outside_servers_are_reached(host, client_on, generator):
    plain = client_on(host, options=["--ip=10.53.0.1"])
    direct = client_on(host, name=generator, options=[DIRECT, f"--generator={generator}"])
    for server in (LISTED, GIT6):
        assert (ask(plain, server), ask(direct, server)) == (INTERCEPTED, REACHED)
    for server in ("100.64.0.53", "127.0.0.1", "10.53.0.1"):
        assert ask(direct, server) == INTERCEPTED
    assert direct("reach('git.test')") == OPEN
    assert "straight to the network" in host.control("resolve", f"{LISTED}:53", "--as", generator).stdout


def test_a_list_must_name_the_port_and_answers_grant_nothing(host, client_on):
    client = client_on(host, "git.test", LISTED, f"{CDN}:1-1024", f"{OTHER_DNS}:53", name="listed", options=[DIRECT])
    assert client(f"[reach({LISTED!r}, 53), reach({CDN!r}, 53), reach({LISTED!r})]") == [DENIED, DENIED, OPEN]
    assert denials(host, "listed")[LISTED, 53].endswith(f"add --egress-allow {LISTED}:53")
    host.cli("allow", "listed", f"{LISTED}:53", f"{CDN}:53")
    assert client(f"[reach({LISTED!r}, 53), reach({CDN!r}, 53), reach({LISTED!r}), reach({CDN!r})]") == [OPEN] * 4

    assert client(f"[rcode('git.test', {OTHER_DNS!r}, tcp) for tcp in (False, True)]") == [0, 0]
    assert client(f"[reach({GIT4!r}), rcode('git.test'), reach({GIT4!r})]") == [DENIED, 0, OPEN]
    assert client_on(host, options=[DIRECT, "--egress=deny"])(f"reach({LISTED!r}, 53)") == DENIED


def test_flows_name_the_option(host, client_on):
    client = client_on(host, name="hinted")
    ask(client, GIT6)
    ask(client, "100.64.0.53", flags=0)
    client(f"[is_echoed({LISTED!r}, False, 0), is_echoed({CDN!r}, True, {UPDATE})]")
    assert {row["destination"]: row["rule"] for row in host.ask("flows")["flows"] if row["client"] == "hinted"} == {
        LISTED: f"the switch intercepted a DNS query without recursion: to reach this server, add {DIRECT}",
        CDN: f"the switch intercepted a DNS update: to reach this server, add {DIRECT}",
    }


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
        apply(host, "default = 'allow'\n" + rule("deny", "", "outside = true, port = 53"), "--cut")
        assert "ok" not in client(f"[*map(echoes, kept), *reach({LISTED!r}, 53)]")
        assert client("reach('git.test')") == OPEN

        host.cli("down", "--force")
        host.up("--dns-forward=allowed")
        assert ask(client, LISTED) == INTERCEPTED
        assert "the switch has --dns-forward allowed" in host.control("run", DIRECT, "--", "true").stderr
