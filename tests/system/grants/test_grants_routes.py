"""The other ways out and their rules: egress gateways, the kernel generator, and the host's firewall."""

import pytest

from support import modes, released
from support.policies import apply, rule
from support.program import wait_until
from system.grants.world import DENIED, EVIL, GIT4, OPEN, UNKNOWN, world
from system.kernel.using import need_hooks

pytestmark = pytest.mark.slow

POLICY = "default = 'deny'\n" + rule("allow", "name = 'api'", "domain = ['git.test', '*.site.test'], port = 7")


def test_through_a_released_and_a_current_gateway(appswitch_command, public, client_on):
    with world(appswitch_command, 2) as internet:
        gateway, host = internet
        released.use(gateway, released.Versions(appswitch_command, public).released)
        gateway.up("--node-interface", "eth0", "--egress-gateway")
        host.up("--join", gateway.token(), "--egress", "gateway")
        for family in ("-4", "-6"):
            host.namespace.ip(f"{family} route del default")
        listed = client_on(host, "git.test:7", "six.test:7")
        wait_until(lambda: listed("reach('git.test')") == OPEN, host.describe)
        assert listed(f"[reach('six.test'), reach('git.test', 8), reach({EVIL!r})]") == [OPEN, DENIED, DENIED]
        assert listed("reach('evil.test')") == UNKNOWN
        assert set(internet.asked) == {"git.test", "six.test"}
        # Root's program has no user namespace by which the switch could recognize it.
        assert "may only read" in listed(f"subprocess.getoutput('{host.command_line([])[0]} drain nobody')")

        released.use(gateway, appswitch_command)
        gateway.cli("up", "--upgrade")
        wait_until(lambda: gateway.control("policy", "apply", _written(gateway)).returncode == 0, gateway.describe)
        wait_until(lambda: host.ask("status")["policy"]["id"], host.describe)
        api = client_on(host, name="api")
        wait_until(lambda: api("[reach('git.test'), reach('www.site.test')]") == [OPEN, OPEN], gateway.describe)
        assert api("[reach('evil.test'), reach('git.test', 8)]") == [DENIED, DENIED]


def _written(host):
    (host.base / "policy.toml").write_text(POLICY)
    return str(host.base / "policy.toml")


def test_the_kernel_generator_follows_domain_rules(appswitch_command, client_on):
    need_hooks()
    with world(appswitch_command) as internet:
        host = internet[0]
        host.up()
        apply(host, POLICY)
        api = client_on(host, name="api", options=["--generator", "kernel"])
        assert "ok" not in api(f"reach({GIT4!r})")
        assert api("reach('git.test')") == OPEN
        assert "ok" not in api("reach('evil.test') + reach('git.test', 8)")


def test_cut_judges_the_kernel_generators_fallback_by_its_outside_destination(appswitch_command, client_on):
    need_hooks()
    with world(appswitch_command) as internet:
        host = internet[0]
        host.up("--node-interface", "eth0", "--egress-gateway")
        only_one_site = "default = 'allow'\n" + rule("allow", "", "domain = 'shared.test'")
        outside_denied = rule("deny", "", "outside = true")
        apply(host, only_one_site + rule("allow", "", "domain = 'six.test'") + outside_denied)
        clients = [client_on(host, options=["--generator=kernel", f"--egress={way}"]) for way in ("allow", "gateway")]
        for client in clients:
            client("kept = [connected('shared.test', 7), connected('six.test', 7)]")
            assert client("list(map(echoes, kept))") == ["ok", "ok"]
        apply(host, only_one_site + outside_denied, "--cut")
        for client in clients:
            assert client("[echoes(sock) == 'ok' for sock in kept]") == [True, False]


def test_cut_knows_a_connection_through_a_gateway_that_is_away(appswitch_command, client_on):
    with world(appswitch_command, 2) as internet:
        host, gateway = internet
        host.up("--node-interface", "eth0")
        gateway.up("--join", host.token(), "--egress-gateway")
        client = client_on(host, options=["--egress=gateway"])
        wait_until(lambda: client(f"reach({GIT4!r})") == OPEN, host.describe)
        client(f"kept = [connected({GIT4!r}, port) for port in (7, 8)]")
        host.cli("down", "--force")  # the next switch inherits the connections, and never learns of the gateway
        internet.split([host], [gateway])
        host.up()
        text = "default = 'allow'\n" + rule("deny", "", "outside = true, port = 8")
        assert "--cut" not in apply(host, text, "--cut", status=3).stderr
        internet.heal()
        assert client("[echoes(sock) == 'ok' for sock in kept]") == [True, False]


def test_the_hosts_rules_by_owner_hold_under_roots_switch(appswitch_command, client_on):
    with world(appswitch_command, mode=modes.MODES[2]) as internet:
        host = internet[0]
        host.up()
        client = client_on(host)
        rules = "".join(f"meta skuid {modes.ORDINARY.uid} {protocol} dport 8 counter; " for protocol in ("tcp", "udp"))
        table = "table inet t { chain out { type filter hook output priority 0; %s }; }"
        host.namespace.do("nft", "-f", "-", text=table % rules)
        assert client(f"reach({GIT4!r}, 8)") == OPEN
        assert "packets 0 " not in host.namespace.do("nft", "list", "table", "inet", "t")
