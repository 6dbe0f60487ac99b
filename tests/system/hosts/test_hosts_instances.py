"""Hostnames, and the names below `instances.`, lead to single programs of a name."""

import pytest

from support.needs import need
from support.policies import apply, rule
from system.hosts.clusters import await_value, cluster
from system.kernel.conftest import kernel_on, udp_on

pytestmark = pytest.mark.slow

__all__ = ["kernel_on", "udp_on"]


def instance(start, host, name, hostname, text=None, **keywords):
    """Start a program that says its hostname, or `text`, at port 80."""
    options = ["--balance=spread", *([f"--hostname={hostname}"] if hostname else [])]
    actor = start(host, name, options=options, **keywords)
    actor(f"greet(listen(80, '::'), '{text or hostname}')")
    return actor


def answers(name, port=80):
    return f"sorted({{outcome('{name}', {port}) for _ in range(8)}})"


def dig(host, *words):
    return sorted(host.check([need("dig"), "+short", *words]).stdout.splitlines())


@pytest.mark.extended
@pytest.mark.parametrize("kind", ["seccomp", "kernel", "ipv6"])
def test_a_hostname_leads_to_its_instance(pair, actor_on, kernel_on, kind):
    start = kernel_on if kind == "kernel" else actor_on
    ip = "2001:db8::7" if kind == "ipv6" else None
    hostnames = [f"{kind}-{number}" for number in range(3)]
    servers = [instance(start, pair[at % 2], kind, hostname, ip=ip) for at, hostname in enumerate(hostnames)]
    servers[1]("own = listen(81, getaddrinfo(gethostname(), 0)[0][4][0])")
    servers[2]("greet(listen(82, '::'), 'only here')")
    client = start(pair[0], f"{kind}-client")
    for each in (client, *servers):
        await_value(each, answers(kind), hostnames)
        for hostname in hostnames:
            assert each(answers(hostname)) == [hostname]
            await_value(each, answers(hostname, 82), ["only here"])
        assert each(answers(hostnames[1], 83)) == ["ECONNREFUSED"]

    # As an Erlang node does with its epmd, each instance finds its own server at localhost.
    sidecar = start(pair[0], kind, options=[f"--hostname={hostnames[1]}"], ip=ip)
    for loopback in ("127.0.0.1", "::1"):
        assert [each(answers(loopback)) for each in servers] == [[hostname] for hostname in hostnames]
        assert sidecar(answers(loopback)) == [hostnames[1]]
        assert sidecar(answers(loopback, 82)) == ["only here"]

    # The server sees the same addresses as by the name, and the client sees what it has asked for.
    seen = set()
    for target in (kind, *hostnames, hostnames[1]):
        client(f"s = call('{target}', 81)")
        assert client("s.getpeername()[0]") == client(f"getaddrinfo('{target}', 0)[0][4][0]")
        seen.add(tuple(address for address, _ in servers[1]("story(take(own)[0])")))
    assert len(seen) == 1


@pytest.mark.extended
def test_a_shared_hostname_is_balanced_among_its_programs(pair, actor_on):
    for host, hostname, text in ((pair[0], "blue", "a"), (pair[1], "blue", "b"), (pair[0], "green", "c")):
        instance(actor_on, host, "shared", hostname, text)
    pair[0].wait_service("shared", 80, count=3)
    client = actor_on(pair[0])
    assert client(answers("blue")) == ["a", "b"]
    assert sorted(client(f"hear('{each}', 80)") for each in dig(pair[0], "instances.shared")) == ["a", "b", "c"]
    assert len(dig(pair[0], "instances.blue")) == 2


@pytest.mark.extended
def test_dns_lists_the_instances(pair, actor_on):
    one, two = pair
    named = instance(actor_on, one, "listed", "first")
    instance(actor_on, two, "listed", None, "second")
    actor_on(two, "listed")("private = listen(80, '127.0.0.1')")
    one.wait_service("listed", 80, count=3)
    client = actor_on(one)
    addresses = dig(one, "instances.listed")
    targets = [line.removeprefix("0 0 80 ") for line in dig(one, "SRV", "_http._tcp.instances.listed.appswitch")]
    assert [client(answers(target)) for target in targets] == [["second"], ["first"]]
    assert sorted(client(f"gethostbyaddr('{each}')[0] + '.'") for each in addresses) == targets
    assert dig(one, "SRV", "_81._tcp.instances.listed") == []
    assert dig(one, "SRV", "_http._tcp.listed") == ["0 0 80 listed.appswitch."]
    assert client("gethostbyaddr(gethostbyname('listed'))[0]") == "listed.appswitch"
    assert ["lo", client("gethostbyname('first')")] in named("getifaddrs()")
    assert len(one.cli("resolve", "first:80", "-o", "json")["ports"][0]["instances"]) == 1
    assert "the address of one instance" in one.check(["true"], ip=addresses[0], status=125).stderr

    address = client("gethostbyname('first')")
    named.close()
    await_value(client, f"outcome('{address}', 80)", "ECONNREFUSED")
    assert client("gethostbyname('first')") == address
    restarted = actor_on(one, "listed", options=["--hostname=first"])
    await_value(client, answers(address), ["second"])
    waiting = actor_on(one, options=["--wait-for=first"])
    waiting("None")
    waiting.begin("hear('first', 80)")
    assert waiting.still_busy(0.3)
    restarted("greet(listen(80), 'restarted')")
    assert waiting.end() == "restarted"
    assert client(answers(address)) == ["restarted"]


@pytest.mark.security
def test_policy_applies_as_for_the_name(hosts, actor_on):
    one, two = lab = hosts(2)
    cluster(lab)
    servers = [instance(actor_on, host, "web", f"web-{host.number}") for host in lab]
    instance(actor_on, two, "web", "web-3", tags=["group=other"])
    for server in servers:
        server("kept = listen(81)")
    one.wait_service("web", 81, count=2)
    client = actor_on(one, "client")
    assert client(answers("web-3")) == ["EACCES"]
    client("sockets = [call('web-1', 81), call('web-2', 81)]")
    for server in servers:
        server("s, _ = take(kept)")

    apply(one, "default = 'deny'\n" + rule("allow", server="name = 'web'"), "--cut")
    assert client("len(select.select(sockets, [], [], 0)[0])") == 0
    apply(one, rule("deny", server="name = 'web'"), "--cut")
    await_value(client, "len(select.select(sockets, [], [], 0)[0])", 2)
    assert client(answers("web-2")) == ["EACCES"]


@pytest.mark.extended
def test_a_list_over_tcp_is_reused_until_it_changes(pair, actor_on):
    one, two = pair
    client = actor_on(one, env={"RES_OPTIONS": "use-vc"})
    counts = "sorted({len(getaddrinfo('instances.reused', 80, AF_INET, SOCK_STREAM)) for _ in range(20)})"
    before = one.counters()["dns_reused"]
    for count in (1, 2):
        instance(actor_on, two, "reused", None)
        one.wait_service("reused", 80, count=count)
        assert client(counts) == [count]
    assert one.counters()["dns_reused"] > before
