"""Repeated lookups of outside names get stored replies, from the kernel or the relay, and none of those is ever stale.

Here a reply lasts for its whole TTL instead of a second, so only its invalidation can pass a test.
"""

import os
import signal
import socket
import subprocess
import time

import pytest

from support import constants, modes, needs, settings
from support.internet import RESOLVER, SEARCH_DOMAIN
from support.policies import apply, rule
from support.program import wait_until
from system.grants.world import CDN, DENIED, EVIL, GIT4, OPEN, OTHER_DNS, UNKNOWN, world
from system.kernel.lookups import await_offload, learn_queries, stopped_relay

pytestmark = pytest.mark.slow

HOUR = 3600
CONSTANTS = {
    "dns.upstream._TTL_STEP": HOUR,
    "dns.upstream.MAX_LIFETIME": HOUR,
    "relay.dns.offload.LIFETIME": HOUR,
    "table.outside.grant_writer.MAX_PER_PROGRAM": 8,
}


def uses_kernel():
    return needs.kernel_has_tcx() and not settings.is_active("user")


def up(host, *options, without=""):
    environment = constants.environment_with(host.base, CONSTANTS) | {"APPSWITCH_WITHOUT": without}
    host.up(*options, env=environment)


def repeat(host, client, name):
    """Look up a name until its reply takes the fastest way that this switch has. Return that reply."""
    learn_queries(client)
    client(f"replies({name!r})")
    [reply] = client(f"replies({name!r})")
    if uses_kernel():
        await_offload(host, [client], f"query({name!r})", reply)
    return reply


def address_of(client, name):
    return socket.inet_ntoa(bytes.fromhex(client(f"query({name!r})"))[-4:])


@pytest.fixture(scope="module")
def internet(appswitch_command):
    with world(appswitch_command) as made:
        up(made[0], "--workers=1", "--dns-forward=allowed")
        yield made


@pytest.fixture
def host(internet):
    internet.ttl = HOUR
    return internet[0]


def test_the_replies_equal_those_without_the_fast_path(appswitch_command, client_on):
    names = ["git.test", "GIT.test", "www.site.test", "six.test", "missing.test", "two.test", "long.test"]
    with world(appswitch_command, 2) as internet:
        internet.ttl = HOUR
        internet.records["two.test"] = [GIT4, CDN]
        internet.records["long.test"] = [".".join(["x" * 60] * 3) + ".test"]
        internet.records[internet.records["long.test"][0]] = [f"192.0.2.{last}" for last in range(10, 16)]
        fast, slow = internet
        up(fast, "--workers=1")
        up(slow, "--workers=1", without="dns-repeats")
        clients = [learn_queries(client_on(host)) for host in (fast, slow)]
        repeat(fast, clients[0], "evil.test")
        for name in names:
            assert clients[0](f"replies({name!r})") == clients[1](f"replies({name!r})")
        if uses_kernel():
            wait_until(lambda: fast.counters()["dns_offloaded"], fast.describe)
        assert slow.counters()["dns_offloaded"] == fast.counters()["dns_answered"] == 0


def test_the_kernel_does_not_stop_a_rotation(host, internet, client_on):
    client = client_on(host)
    repeat(host, client, "git.test")
    for addresses in ([EVIL, CDN], [CDN, EVIL]):
        internet.records["pool.test"] = addresses
        client("query('pool.test')")
    client("replies('pool.test')")
    assert len(client("replies('pool.test')")) == 2


def test_a_fault_and_a_policy_apply_when_their_commands_return(host, client_on):
    client = client_on(host, name="api")
    reply = repeat(host, client, "git.test")
    host.cli("fault", "add", "--to", "git.test", "--dns-fail")
    assert reply not in client("replies('git.test')")
    host.cli("fault", "clear")
    assert repeat(host, client, "git.test") == reply
    apply(host, "default = 'allow'\n" + rule("deny", "name = 'api'"))
    assert reply not in client("replies('git.test')")


def test_a_shorter_list_applies_when_its_command_returns(host, sandbox_on, client_on):
    other = learn_queries(client_on(host, "evil.test"))
    options = [] if settings.is_active("user") else [f"--user={modes.ORDINARY.uid}:{modes.ORDINARY.gid}"]
    sandbox = learn_queries(sandbox_on(host, "git.test:7", "evil.test", name="agent", options=options))
    plain = client_on(host, "git.test:7", "evil.test", name="agent")
    reply = repeat(host, plain, "git.test")
    assert reply in sandbox("replies('git.test')")
    assert reply not in other("replies('git.test')")
    assert sandbox(f"reach({GIT4!r})") == OPEN
    host.cli("allow", "agent", "--remove", "git.test:7")
    for agent in (plain, sandbox):
        assert agent("query('git.test')") != reply
        assert agent(f"[reach('git.test'), reach({GIT4!r})]") == [UNKNOWN, DENIED]


def test_a_program_that_takes_the_name_wins_even_while_the_relay_is_stopped(host, internet, client_on):
    internet.records["taken"] = [GIT4]
    client = client_on(host)
    reply = repeat(host, client, "taken")
    with stopped_relay(host):
        client_on(host, name="taken", options=["--ip=10.8.0.1"])
        client.begin("query('taken')")
        assert client.still_busy(0.3)
    assert client.end() != reply
    assert address_of(client, "taken") == "10.8.0.1"


def test_no_reply_outlives_its_grant(host, internet, client_on):
    internet.records["many.test"] = [f"192.0.2.{last}" for last in range(20, 30)]
    client = client_on(host, "git.test:7", "many.test")
    repeat(host, client, "git.test")
    client("query('many.test')")
    assert address_of(client, "git.test") == GIT4
    assert client(f"reach({GIT4!r})") == OPEN
    client("query('many.test')")
    assert client(f"reach({GIT4!r})") == DENIED  # so that lookup does evict the grant


def test_no_reply_outlives_its_ttl_even_while_the_relay_is_stopped(host, internet, client_on):
    client = client_on(host)
    repeat(host, client, "git.test")
    internet.ttl = 2
    internet.records["brief.test"] = [EVIL]
    client("replies('brief.test')")
    del internet.records["brief.test"]
    with stopped_relay(host):
        time.sleep(internet.ttl)
        client.begin("rcode('brief.test', '100.64.0.53')")
        assert client.still_busy(0.3)
    assert client.end() == 3
    wait_until(lambda: "brief.test" in str(host.cli("flows", "-o", "json")), lambda: "the failed lookup's flow")


def test_a_flow_has_the_name_that_was_looked_up_last(host, client_on):
    client = client_on(host, name="browser")
    repeat(host, client, "www.site.test")
    for name, port in (("shared.test", 7), ("www.site.test", 8)):
        client(f"query({name!r}), reach({CDN!r}, {port})")
    flows = [row for row in host.cli("flows", "-o", "json") if row["client"] == "browser"]
    assert {(row["port"], row["dns_name"]) for row in flows} == {(7, "shared.test"), (8, "www.site.test")}


def test_other_resolvers_apply_to_a_repeated_lookup(host, internet, client_on):
    client = client_on(host)
    internet.records["vpn.test"] = [GIT4]
    repeat(host, client, "vpn.test")
    internet.records["vpn.test"] = [CDN]
    host.resolv_conf.write_text(f"nameserver {OTHER_DNS}\nsearch {SEARCH_DOMAIN}\n")
    wait_until(lambda: address_of(client, "vpn.test") == CDN, host.describe)

    repeat(host, client, "vpn.test")
    internet.records["vpn.test"] = [EVIL]
    mounted = host.base / "other.conf"
    mounted.write_text(f"nameserver {RESOLVER}\n")
    enter = [needs.need("nsenter"), "--mount", f"--target={host.role('relay')}"]
    subprocess.run([*enter, "mount", "--bind", mounted, "/etc/resolv.conf"], check=True)
    wait_until(lambda: address_of(client, "vpn.test") == EVIL, host.describe)


def test_no_reply_outlives_its_relay(host, internet, client_on):
    def crash():
        os.kill(before := host.role("relay"), signal.SIGKILL)
        wait_until(lambda: host.role("relay") not in (0, before), host.describe)

    def restart():
        host.cli("down", "--force")
        assert client.errno("query('moving.test')") == "ECONNREFUSED"
        up(host, "--workers=1", "--dns-forward=allowed")

    client = client_on(host, "moving.test:7")
    internet.records["moving.test"] = [GIT4]
    for event, address in ((crash, CDN), (restart, EVIL), (lambda: up(host, "--upgrade"), GIT4)):
        repeat(host, client, "moving.test")
        internet.records["moving.test"] = [address]
        event()
        assert address_of(client, "moving.test") == address
        assert client(f"reach({address!r})") == OPEN


def test_a_gateways_replies_are_repeated_until_it_leaves(appswitch_command, client_on):
    with world(appswitch_command, 2) as internet:
        internet.ttl = HOUR
        gateway, host = internet
        host.resolv_conf.write_text("nameserver 127.0.0.1\n")  # nothing listens there
        gateway.up("--node-interface", "eth0", "--egress-gateway")
        up(host, "--join", gateway.token(), "--egress", "gateway")
        client = client_on(host, "git.test:7", "six.test:7")
        wait_until(lambda: client("[reach('git.test'), reach('six.test')]") == [OPEN, OPEN], host.describe)
        reply = repeat(host, client, "git.test")
        gateway.cli("down")
        wait_until(lambda: client("query('git.test')") != reply, host.describe)
