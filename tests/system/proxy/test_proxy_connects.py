"""With `run --egress-proxy`, an ordinary user's own switch opens the tunnels, and the allow list holds."""

import os
import signal

import pytest

from appswitch.model import stand_ins
from appswitch.model.address import pack
from support.internet import RESOLVER, destinations
from support.program import wait_until
from system.faults import injecting
from system.grants.world import CDN, EVIL, GIT4, GIT6, LISTED, OPEN, denials
from system.proxy.network import PORT, PROXY4, URL, flows

BY_PROXY = f"--egress-proxy={URL}"


def allow(*entries):
    return f"--egress-allow={' '.join(entries)}"


@pytest.mark.parametrize("generator", ["seccomp", "ptrace"])
@pytest.mark.security
def test_only_what_is_listed_goes_through_the_proxy(internet, proxy, client_with, generator):
    host = internet[0]
    entries = allow("four.test:7", "six.test", "*.site.test", "*.far:7", LISTED)
    client = client_with(BY_PROXY, entries, f"--generator={generator}", name=generator)
    with internet.capture() as packets:
        reached = "four.test", "six.test", "www.site.test", "a.far", "pieces.far", LISTED
        for blocking in (True, False):
            assert client(f"[tunnel(each, 7, {blocking}) for each in {reached}]") == ["proxy"] * len(reached)
            assert proxy.targets() == [f"{each}:7" for each in reached]
        assert client("[tunnel('evil.test'), tunnel('unlisted.example')]") == ["unknown"] * 2
        denied = ("four.test", 8), ("a.far", 8), (EVIL, 7), ("db.site.test", 7), ("253.1.2.3", 7), (PROXY4, PORT)
        assert client(f"[tunnel(*each) for each in {denied}]") == ["EACCES"] * len(denied)
        assert client(f"[echoes(connected(each, 7, socket.SOCK_DGRAM)) for each in {reached}]") == ["denied"] * 6
        assert destinations(packets()) == {RESOLVER, PROXY4}
    assert proxy.targets() == []
    assert "the proxy carries only TCP" in denials(host, generator)[LISTED, 7]
    passed = [row for row in host.ask("flows")["flows"] if (row["client"], row["verdict"]) == (generator, "allowed")]
    assert {row["transport"] for row in passed} == {"proxy"}


@pytest.mark.slow
def test_an_injected_fault_applies_before_the_proxy(internet, proxy, client_with):
    host = internet[0]
    client = client_with(BY_PROXY, allow("*.far"), name="faulted")
    for effect, result in (("refuse", "ECONNREFUSED"), ("dns-fail", "unknown")):
        injecting.add(host, "a.far", effect, client="faulted")
        assert client("[tunnel('a.far'), tunnel('b.far')]") == [result, "proxy"]
        assert injecting.clear(host) == [1]
        assert proxy.targets() == ["b.far:7"]
    injecting.add(host, "a.far", "delay", client="faulted", delay=0.05)
    assert client("tunnel('a.far')") == "proxy"
    assert injecting.clear(host) == [1]
    assert proxy.targets() == ["a.far:7"]


@pytest.mark.slow
def test_the_program_has_the_socket_to_the_proxy_itself(internet, proxy, client_with):
    client = client_with(BY_PROXY, allow("a.far"))
    client("sock = socket.socket(); sock.connect(('a.far', 7))")
    assert f"pid={client.pid}," in internet[0].namespace.do("ss", "-Htnp", "dst", f"{PROXY4}:{PORT}")
    assert client("way_of(sock)") == "proxy"


@pytest.mark.slow
def test_an_epoll_with_two_descriptors_gets_the_new_socket(proxy, client_with):
    assert client_with(BY_PROXY, allow("a.far"))("tunnel_with_two_descriptors_of_an_epoll('a.far')") == "proxy"


@pytest.mark.slow
def test_the_proxy_is_asked_for_the_latest_name_of_a_shared_address(proxy, client_with):
    client = client_with(BY_PROXY, allow("shared.test", "www.site.test"))
    names = ["shared.test", "www.site.test"] * 2
    assert client(f"[tunnel(each) for each in {names}]") == ["proxy"] * 4
    assert proxy.targets() == [f"{name}:7" for name in names]


@pytest.mark.slow
@pytest.mark.parametrize("url", ["proxy:3128", "http://[2001:db8::80]:3128/", "HTTP://LocalHost:3128"])
def test_a_proxy_may_have_a_short_name_or_ipv6_or_be_on_localhost(proxy, client_with, url):
    client = client_with(f"--egress-proxy={url}")  # without a list
    assert client(f"[tunnel('a.far'), tunnel({GIT6!r}, 8, False)]") == ["proxy"] * 2
    assert client(f"tunnel('127.0.0.1', {PORT})") == "ECONNREFUSED"
    assert proxy.targets() == ["a.far:7", f"[{GIT6}]:8"]


@pytest.mark.extended
def test_failures_of_the_proxy_show_in_flows(internet, proxy, client_with):
    host = internet[0]
    client = client_with(BY_PROXY, allow("*.far"), name="failing")
    expected = {
        "forbidden.far": ("EACCES", "refused", "the proxy proxy.test:3128 answered 403: it forbids this host or port"),
        "garbage.far": ("ECONNRESET", "failed", "proxy.test:3128 is no HTTP proxy: its response is not HTTP"),
        "endless.far": ("ECONNRESET", "failed", "proxy.test:3128 is no HTTP proxy: its response is too long"),
        "cut.far": ("ECONNRESET", "failed", "the proxy proxy.test:3128 closed the connection without a response"),
    }
    errors = {name: client(f"list({{tunnel({name!r}, 7, True), tunnel({name!r}, 7, False)}})") for name in expected}
    rows = flows(host, "failing")
    assert {name: (*errors[name], rows[name]["verdict"], rows[name]["rule"]) for name in expected} == expected

    for url, reason in (("proxy.test:9", "Connection refused"), ("missing.test:9", "cannot resolve the name")):
        assert client_with(f"--egress-proxy={url}", name="lost")("tunnel('four.test')") == "ENETUNREACH"
        assert reason in flows(host, "lost")["four.test"]["rule"]


@pytest.mark.security
@pytest.mark.slow
def test_no_proxy_goes_directly_and_widens_nothing(internet, proxy, client_with):
    entries = allow("four.test", "shared.test", "a.far", "proxy.test", "203.0.113.0/24")
    variables = {"https_proxy": URL, "npm_config_proxy": URL, "TRUST_PROXY": "1"}
    client = client_with(BY_PROXY, entries, env=variables | {"NO_PROXY": "<local>, .Four.test,evil.test,128.0.0.0/1:8"})
    assert client("proxy_variables()") == ["TRUST_PROXY"]
    assert client("[reach('four.test'), reach('shared.test', 8)]") == [OPEN] * 2
    assert client("[tunnel('shared.test'), tunnel('a.far', 8)]") == ["proxy"] * 2
    assert client(f"[tunnel('evil.test'), tunnel({EVIL!r}, 8)]") == ["unknown", "EACCES"]

    internet.serve(CDN, PORT)
    client = client_with(BY_PROXY, entries, env={"no_proxy": "*"})
    assert "the allow list includes the proxy proxy.test:3128" in client.program.errors()
    assert client(f"[tunnel('a.far'), tunnel('shared.test', {PORT})]") == ["unknown", "direct"]
    assert client(f"[tunnel({PROXY4!r}, {PORT}), tunnel('proxy.test', {PORT})]") == ["EACCES"] * 2


@pytest.mark.slow
def test_a_resolver_that_stays_silent_delays_only_the_first_lookup(internet, proxy, client_with):
    client = client_with(f"--egress-proxy={PROXY4}:{PORT}", allow("*.far"))
    internet.outside.drop("udp dport 53")
    try:
        assert client("tunnel('silent.far')") == "proxy"
        assert client("rcode_within(1.9, 'silent.far')") == 0
    finally:
        internet.outside.pass_all()


@pytest.mark.extended
def test_an_audit_learns_the_names_behind_the_proxy(internet, proxy, client_with):
    client = client_with(BY_PROXY, "--egress-audit", name="audited")
    assert client("[tunnel('a.far', 443), tunnel('four.test'), tunnel('nobody')]") == ["proxy", "proxy", "unknown"]
    assert client("socket.getfqdn(socket.gethostbyname('a.far'))").startswith("253.")
    assert not any(name.endswith(".arpa") for name in internet.asked)
    learned = internet[0].cli("policy", "suggest", "--allow-list", "audited", "-o", "json")
    assert (learned["entries"], learned["warnings"]) == (["a.far:443", "four.test:7"], [])


@pytest.mark.slow
@pytest.mark.security
def test_a_sandbox_follows_the_changes_of_its_list(internet, proxy, actor_file, client_with):
    host = internet[0]
    (home := host.base / "home").mkdir()  # a sandbox refuses the home folder as its working folder
    options = BY_PROXY, "--sandbox", f"--read={actor_file.parent}", "--pass-env=https_proxy"
    client = client_with(*options, name="agent", env={"https_proxy": URL, "HOME": str(home)})
    assert client("[tunnel('a.far'), proxy_variables()]") == ["unknown", []]
    host.cli("allow", "agent", "a.far", "slow.far")
    client("address = socket.gethostbyname('a.far'); slow = begin('slow.far')")
    assert client("tunnel(address)") == "proxy"
    host.cli("allow", "agent", "a.far", "slow.far", "--remove")
    proxy.release.set()
    assert client("[tunnel(address), finish(slow)]") == ["EACCES"] * 2
    assert "includes the proxy" in host.control("allow", "agent", "proxy.test").stderr


@pytest.mark.slow
@pytest.mark.parametrize(("generator", "first", "last"), [("seccomp", GIT4, GIT6), ("ptrace", GIT6, GIT4)])
def test_a_client_that_tries_each_address_needs_one_tunnel(internet, proxy, client_with, generator, first, last):
    internet.records["slow.test"] = [GIT4, CDN, GIT6]
    client = client_with(BY_PROXY, allow("slow.test"), f"--generator={generator}")
    client(f"socket.getaddrinfo('slow.test', 7); sock = begin({first!r})")
    wait_until(lambda: proxy.requests, lambda: "the first request")
    for address in (CDN, last):
        client(f"sock.close(); sock = begin({address!r})")
    proxy.release.set()
    assert client("[finish(sock), sock.getpeername()[0]]") == ["proxy", last]
    assert proxy.targets() == ["slow.test:7"]


@pytest.mark.slow
@pytest.mark.parametrize("difference", ["program", "name", "port", "retry", "still-open"])
def test_no_other_connect_takes_a_pending_tunnel(internet, proxy, client_with, difference):
    internet.records["slow.test"] = [GIT4, CDN, GIT6]
    first = client_with(BY_PROXY, name=difference)
    second = client_with(BY_PROXY) if difference == "program" else first
    for client in (first, second):
        client("found = socket.getaddrinfo('slow.test', 7)")
    first(f"old = begin({GIT4!r})")
    wait_until(lambda: proxy.requests, lambda: "the first request")
    if difference != "still-open":
        first("old.close()")
        wait_until(lambda: "gave up" in str(flows(internet[0], difference)), lambda: "the abandoned connect's flow")
    destination = {"name": ("slow.far", 7), "port": (CDN, 8), "retry": (GIT4, 7)}.get(difference, (CDN, 7))
    second(f"new = begin(*{destination})")
    proxy.release.set()
    assert second("finish(new)") == "proxy"
    assert len(proxy.targets()) == 2


@pytest.mark.extended
def test_a_slow_proxy_holds_up_nothing_and_restarts_change_nothing(internet, proxy, client_with):
    host = internet[0]
    client = client_with(BY_PROXY, allow("*.far", "four.test"))
    other = client_with()
    stand_in = client("socket.gethostbyname('a.far')")
    assert stand_ins.is_stand_in(pack(stand_in))
    client("held = connected('a.far', 7); slow = begin('slow.far')")
    assert client("[tunnel('four.test'), is_pending(slow)]") == ["proxy", True]
    with internet.capture() as packets:
        os.kill(old := host.role("relay"), signal.SIGKILL)
        wait_until(lambda: host.role("relay") not in (0, old), host.describe)
        host.cli("up", "--upgrade")
        client_with()  # it starts only when the relay has taken all older programs
        assert client(f"[tunnel({stand_in!r}), tunnel({GIT4!r}), way_of(held)]") == ["proxy"] * 3
        assert client(f"echoes(connected({stand_in!r}, 7, socket.SOCK_DGRAM))") == "denied"
        assert other(f"reach({stand_in!r})") == ["EACCES", "denied"]
        proxy.release.set()
        assert client("finish(slow)") == "proxy"
        assert destinations(packets()) <= {RESOLVER, PROXY4}
    assert [target for target in proxy.targets() if target != "slow.far:7"][-2:] == ["a.far:7", "four.test:7"]
