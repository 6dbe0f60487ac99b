"""The kernel answers repeated lookups, under any generator, and programs get the same answers as from the relay."""

import os
import signal
import socket
import subprocess
from contextlib import contextmanager
from pathlib import Path

import pytest
from dnslib.server import DNSLogger, DNSServer
from dnslib.zoneresolver import ZoneResolver

from appswitch.linux.process import procfs
from support import constants, needs, policies
from support.program import wait_until
from system.kernel.lookups import answers, await_offload, learn_queries, stopped_relay
from system.kernel.using import flows, need_hooks
from system.service.acting import Actor

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not needs.kernel_has_tcx(), reason="the kernel answers lookups since Linux 6.6"),
]

SOURCES = Path(__file__).with_name("src")
FIRST, SECOND, SIX = "10.8.0.1", "10.8.0.2", "2001:db8::8"
FAILED = "failed"


@pytest.fixture
def start_host(hosts, tmp_path):
    """Starts a switch. By default, replies do not expire during a test, so only their invalidation can pass it."""

    def start(*options, lifetime=3600, max_replies=128):
        [host] = hosts(1)
        values = {"relay.dns.offload.LIFETIME": lifetime, "relay.dns.offload.MAX_REPLIES": max_replies}
        host.up("--workers", "1", *options, env=constants.environment_with(tmp_path, values))
        return host

    return start


@pytest.fixture(scope="module")
def commands(public, go_program):
    """The same program with the resolvers of glibc, musl, Go and Node."""
    glibc, musl = public / "resolver-glibc", public / "resolver-musl"
    needs.compile_c(str(SOURCES / "resolver.c"), str(glibc))
    subprocess.run([needs.need("musl-gcc"), "-static", "-o", musl, SOURCES / "resolver.c"], check=True)
    return [[glibc], [musl], [go_program(SOURCES / "resolver.go")], [needs.need("node"), SOURCES / "resolver.js"]]


@pytest.fixture
def resolvers_on(commands):
    started = []

    def start(host, *options):
        for command in commands:
            started.append(Actor(host.run(command, options=options, stdin=subprocess.PIPE, stdout=subprocess.PIPE)))
        return started

    yield start
    for resolver in started:
        resolver.close()


@pytest.fixture
def asker_on(actor_on):
    return lambda host, name=None, **keywords: learn_queries(actor_on(host, name, **keywords))


def found(address, name="db"):
    return f"{address} {name}.appswitch {name}.appswitch"


def start_server(host, address, name="db"):
    server = host.run(["sh", "-c", "echo started; exec sleep 3600"], name=name, ip=address)
    server.wait_output("started")
    return server


def stop_server(host, server):
    server.stop()
    wait_until(lambda: all(row["name"] != "db" for row in host.ask("ps")), lambda: "the server's end")


@contextmanager
def outside_resolver(host):
    """Serve one outside name at the host's 127.0.0.1:5300, and deny all others."""
    zone = ZoneResolver("api.example. 60 IN A 192.0.2.8\napi.example. 60 IN AAAA 2001:db8:1::8")
    server = host.namespace.call(lambda: DNSServer(zone, "127.0.0.1", 5300, logger=DNSLogger("-request,-reply")))
    server.start_thread()
    try:
        yield
    finally:
        server.stop()
        server.server.server_close()


@pytest.fixture
def host(start_host):
    host = start_host("--resolver", "127.0.0.1:5300")
    with outside_resolver(host):
        yield host


@pytest.fixture(params=["seccomp", "kernel"])
def resolvers(request, host, resolvers_on):
    if request.param == "kernel":
        need_hooks()
    return resolvers_on(host, "--generator", request.param)


@pytest.mark.extended
def test_answers_stay_the_same_and_follow_each_change(host, resolvers):
    server = start_server(host, FIRST)
    start_server(host, SIX, "six")
    await_offload(host, resolvers, "six", found(SIX, "six"))
    await_offload(host, resolvers, "db", found(FIRST))
    stop_server(host, server)
    [reserved] = answers(resolvers, "db")
    assert reserved not in (found(FIRST), FAILED)  # only the name is reserved, since its address is outside the range
    await_offload(host, resolvers, "db", reserved)
    host.cli("reservations", "release", "db")
    assert answers(resolvers, "db") == {FAILED}

    start_server(host, SECOND)
    await_offload(host, resolvers, "db", found(SECOND))
    host.cli("fault", "add", "--to", "db", "--dns-fail")
    assert answers(resolvers, "db") == {FAILED}
    host.cli("fault", "clear")

    await_offload(host, resolvers, "db", found(SECOND))
    policies.apply(host, policies.owner("name = 'db'", "user = 'nobody'"))
    assert answers(resolvers, "db") == {FAILED}


@pytest.mark.extended
def test_no_answer_outlives_a_crash_or_an_upgrade(host, resolvers):
    def crash(role):
        os.kill(before := host.role(role), signal.SIGKILL)
        wait_until(lambda: host.role(role) not in (0, before), lambda: "a successor")

    server = start_server(host, address := FIRST)
    await_offload(host, resolvers, "db", found(address))
    events = (lambda: crash("relay"), lambda: crash("supervisor"), lambda: host.cli("up", "--upgrade"))
    for number, event in enumerate(events):
        event()
        assert answers(resolvers, "db") == {found(address)}
        stop_server(host, server)
        server = start_server(host, address := f"10.8.1.{number + 1}")
        await_offload(host, resolvers, "db", found(address))
    policies.apply(host, policies.owner("name = 'db'", "user = 'nobody'"))
    assert answers(resolvers, "db") == {FAILED}


@pytest.mark.extended
@pytest.mark.parametrize("generator", ["seccomp", "kernel"])
def test_a_hosts_cache_serves_each_resolver_across_an_upgrade(host, resolvers_on, generator):
    if generator == "kernel":
        need_hooks()
    glibc, musl, go, node = resolvers = resolvers_on(host, "--generator", generator, "--hosts-cache")
    server = start_server(host, FIRST)
    start_server(host, SIX, "six")

    def are_cached():
        for _ in range(20):
            for name, address in (("db", FIRST), ("six", SIX)):
                assert answers([glibc, musl], name) == {found(address, name)}
                for answer in answers([go, node], name):  # they also show the file's alias
                    assert set(answer.split()) - {name} == {address, f"{name}.appswitch"}
        files = [Path(f"/proc/{each.program.pid}/root/etc/hosts").read_text() for each in resolvers]
        return all(FIRST in text and SIX in text for text in files)

    wait_until(are_cached, host.describe)
    host.cli("up", "--upgrade")
    wait_until(are_cached, host.describe)
    stop_server(host, server)
    host.cli("reservations", "release", "db")
    wait_until(lambda: answers(resolvers, "db") == {FAILED}, host.describe)


@pytest.mark.extended
def test_the_name_of_another_hosts_program_goes_with_it(hosts, asker_on):
    here, there = lab = hosts(2)
    lab.up()
    server, asker = start_server(there, FIRST), asker_on(here)
    wait_until(lambda: asker("query('db.appswitch')").endswith(socket.inet_aton(FIRST).hex()), here.describe)
    await_offload(here, [asker], "query('db.appswitch')", known := asker("query('db.appswitch')"))
    server.stop()
    wait_until(lambda: known not in asker("replies('db.appswitch')"), here.describe)


@pytest.mark.security
def test_a_shorter_allow_list_applies_at_once(host, resolvers_on):
    needs.allow_lists()
    start_server(host, FIRST)
    resolvers = resolvers_on(host, "--name", "agent", "--egress-allow", "api.example other.example")
    await_offload(host, resolvers, "db", found(FIRST))
    for _ in range(5):
        assert FAILED not in answers(resolvers, "api.example")
    host.cli("allow", "agent", "--remove", "api.example")
    assert answers(resolvers, "api.example") == {FAILED}


@pytest.mark.security
def test_a_program_gets_only_its_own_answers(start_host, asker_on):
    host = start_host()
    start_server(host, FIRST)
    linked = asker_on(host, options=["--link", "alias=db"])
    other = asker_on(host)
    missing, known = (each("query('alias.appswitch')") for each in (other, linked))
    assert missing != known
    await_offload(host, [other], "query('db')", other("query('db')"))
    await_offload(host, [linked], "query('alias.appswitch')", known)
    assert other("replies('alias.appswitch')") == [missing]


@pytest.mark.extended
def test_replies_expire_without_the_relay_and_are_counted(start_host, asker_on):
    host = start_host(lifetime=1)
    asker = asker_on(host, "db")
    await_offload(host, [asker], "query('db')", reply := asker("query('db')"))
    with stopped_relay(host):
        asker.begin("time.sleep(1) or query('db')")
        assert asker.still_busy(1.5)
    assert asker.end() == reply
    wait_until(lambda: host.counters()["dns_offloaded"], host.describe)


@pytest.mark.extended
def test_the_relay_answers_what_does_not_fit_and_releases_the_map(start_host, asker_on):
    host = start_host(max_replies=1)
    asker = asker_on(host, "db")
    await_offload(host, [asker], "query('db')", asker("query('db')"))
    for name in ("db.appswitch", ".".join(["x" * 60] * 3) + ".localhost"):
        assert len(asker(f"replies({name!r})")) == 1

    def count_maps():
        return list(procfs.links(host.role("relay")).values()).count("anon_inode:bpf-map")

    before = count_maps()
    asker.close()
    wait_until(lambda: count_maps() == before - 2, host.describe)


@pytest.mark.extended
def test_a_search_that_ends_in_the_kernel_is_no_failed_lookup(host, asker_on):
    asker = asker_on(host, "db")
    await_offload(host, [asker], "query('db.appswitch')", asker("query('db.appswitch')"))
    asker("query('db.appswitch.appswitch'), query('db.appswitch'), query('missing.appswitch')")
    wait_until(lambda: "missing" in str(flows(host)), host.describe)
    assert len(flows(host)) == 1


@pytest.mark.extended
def test_the_core_creates_a_resolvers_socket(host, kernel_on):
    program = kernel_on(host, ip=FIRST, options=["--user", "nobody"])
    before = host.counters()["core_calls"]
    program("sockets = [socket(AF_INET, SOCK_DGRAM) for _ in range(20)]; last = sockets[-1]")
    if host.ask("status")["core"]["compiled"]:
        assert host.counters()["core_calls"] - before >= 20
    assert program("last.connect(('100.64.0.53', 53)) or last.getsockname()[0]") == FIRST
    assert program("os.fstat(last.fileno()).st_uid == os.getuid() and not last.get_inheritable()")
    assert program.errno("socket(AF_INET, SOCK_DGRAM, 6)") == "EPROTONOSUPPORT"
