"""The core connects to the outside, under sanitizers, for as long as Python's decision holds and no longer."""

import os
import signal
import subprocess
from pathlib import Path

import pytest

from appswitch.control.requests import ListFlows
from appswitch.table.outside.grant_writer import MAX_PER_ADDRESS
from support import modes, needs
from support.delay import slow_link
from support.policies import apply, rule
from support.program import wait_until
from system.core import sanitizers
from system.core.counting import TIMES, counted
from system.grants.world import CDN, GIT4, GIT6, HELPERS, LISTED, world

pytestmark = pytest.mark.slow

CONNECTS = {
    "blocking": "s = socket(family); s.connect((web, 7))",
    "SO_ERROR": "s, _ = begin_call(web, 7); events(s); assert pending_error(s) is None; s.setblocking(True)",
    "a second connect": "s, _ = begin_call(web, 7); events(s); s.connect((web, 7)); s.setblocking(True)",
    "with options": """
s = socket(family); s.setsockopt(SOL_SOCKET, SO_KEEPALIVE, 1); s.connect((web, 7))
s.setsockopt(IPPROTO_TCP, TCP_KEEPCNT, 3)
s.setsockopt(IPPROTO_IP, IP_TOS, 16); s.setsockopt(SOL_SOCKET, SO_RCVBUF, 30000)
assert (s.getsockopt(IPPROTO_IP, IP_TOS), s.getsockopt(SOL_SOCKET, SO_RCVBUF)) == (16, 60000)
assert (s.getsockopt(SOL_SOCKET, SO_KEEPALIVE), s.getsockopt(IPPROTO_TCP, TCP_KEEPCNT)) == (1, 3)
""",
    "in an epoll": """
s = None; s = socket(family); poller.register(s, select.EPOLLOUT); s.connect((web, 7))
assert poller.poll(TIMEOUT) == [(s.fileno(), select.EPOLLOUT)]; poller.unregister(s)
""",
}
SETUP = f"""
helpers = {{"errno": errno, "struct": struct}}
exec({HELPERS!r}, helpers)
echoes, look_up_all = helpers["echoes"], helpers["look_up_all"]
def tcp(host, port=7):
    try:
        with socket(family_of(host)) as sock:
            sock.connect((host, port))
            return echoes(sock)
    except OSError as error:
        return errno.errorcode[error.errno]
poller = select.epoll()
"""


@pytest.fixture(scope="module")
def internet(appswitch_command, sanitized):
    """Root's switch, whose programs are an ordinary user's. It searches for epolls as a user's own switch does."""
    with world(appswitch_command, mode=modes.MODES[2]) as made:
        sanitizers.up(made[0], appswitch_command, sanitized | {"APPSWITCH_WITHOUT": "epoll-reader"}, "1")
        yield made
        sanitizers.assert_unharmed(made[0])


@pytest.fixture
def client_with(internet, actor_on):
    def start(*entries, name=None):
        client = actor_on(internet[0], name, options=[f"--egress-allow={entry}" for entry in entries])
        client(SETUP)
        return client

    yield start
    internet.outside.pass_all()


def assert_served_by_core(host, client, address, port=7):
    grown = counted(host, lambda: client(f"assert tcp({address!r}, {port}) == 'ok'"))
    assert (grown["in_python"], grown["egress"]) == (0, TIMES)


def flows(host, client, count):
    return host.request(ListFlows(client=client, limit=count))["flows"]


@pytest.mark.extended
@pytest.mark.parametrize(("web", "entries"), [(GIT4, []), (GIT6, ["git.test:7"])])
def test_connects_names_options_and_flows(internet, client_with, web, entries):
    host, client = internet[0], client_with(*entries, name="shapes")
    client(f"web = {web!r}; family = family_of(web); getaddrinfo('git.test', 7)")
    # Python connects a bound socket, which shows what the program and the flows must say.
    client("s = socket(family); s.bind(('', 0)); s.connect((web, 7))")
    own, peer = client("story(s)")
    [by_python] = flows(host, "shapes", 1)
    for how, code in CONNECTS.items():

        def connection(code=code):
            client(code)
            (address, port), to = client("story(s)")
            assert (address, to, client("echoes(s)")) == (own[0], peer, "ok")
            assert port

        grown = counted(host, connection)
        assert (grown["in_python"], grown["egress"]) == (0, TIMES), how
    keys = by_python.keys() - {"time", "setup_us"}
    assert [{key: flow[key] for key in keys} for flow in flows(host, "shapes", 2)] == [
        {k: by_python[k] for k in keys}
    ] * 2


@pytest.mark.extended
def test_earlier_options_duplicates_and_the_owner(internet, client_with):
    host, client = internet[0], client_with()
    code = f"""
s = socket(); other = os.dup(s.fileno())
s.setsockopt(IPPROTO_TCP, TCP_KEEPIDLE, 77); s.setsockopt(SOL_SOCKET, SO_RCVBUF, 30000)
s.setsockopt(SOL_SOCKET, SO_BINDTODEVICE, b'lo')  # the host's device of that name leads nowhere
s.setsockopt(SOL_SOCKET, SO_SNDTIMEO, struct.pack('qq', 20, 0))
s.connect(({GIT4!r}, 8))
assert (s.getsockopt(IPPROTO_TCP, TCP_KEEPIDLE), s.getsockopt(SOL_SOCKET, SO_RCVBUF)) == (77, 60000)
assert os.path.sameopenfile(other, s.fileno()) and os.get_blocking(other); os.close(other)
"""
    client(code)
    client(code)
    assert client.errno("s.getsockopt(IPPROTO_IP, 80, 16)") == "EPERM", "SO_ORIGINAL_DST is the host's firewall's"
    others = f"tcp dport 8 meta skuid != {modes.ORDINARY.uid} reject with tcp reset"
    table = "table inet t { chain out { type filter hook output priority 0; %s; }; }"
    host.namespace.do("nft", "-f", "-", text=table % others)
    assert_served_by_core(host, client, GIT4, 8)
    host.namespace.do("nft", "delete", "table", "inet", "t")


@pytest.mark.extended
def test_waiting_for_an_answer_and_failures(internet, client_with):
    host, client = internet[0], client_with(name="waits")

    def last_flow():
        return [(flow["verdict"], flow["rule"]) for flow in flows(host, "waits", 1)]

    with slow_link(internet.outside, 0.01):
        assert_served_by_core(host, client, GIT4)
        assert client(f"[tcp({GIT4!r}, 9) for _ in range(2)]") == ["ECONNREFUSED"] * 2
        assert last_flow() == [("refused", "Connection refused")]
    host.namespace.ip(f"route add unreachable {GIT4}")
    assert client(f"tcp({GIT4!r})") == "EHOSTUNREACH"
    assert last_flow() == [("failed", "No route to host")]
    host.namespace.ip(f"route del unreachable {GIT4}")

    internet.outside.drop("tcp dport 7")
    timed = "s = socket(); s.setsockopt(SOL_SOCKET, SO_SNDTIMEO, struct.pack('qq', 0, 50000))"
    assert client.errno(f"{timed}; s.connect(({GIT4!r}, 7))") == "EINPROGRESS"
    client.begin(f"tcp({GIT4!r})")
    wait_until(host.parked, lambda: "a connect() that waits")
    internet.outside.pass_all()
    assert client.end() == "ok"
    assert last_flow()[0][0] == "allowed"

    internet.outside.drop("tcp dport 7")
    client.begin(f"tcp({GIT4!r})")
    wait_until(host.parked, lambda: "a connect() that waits")
    os.kill(client.pid, signal.SIGKILL)
    wait_until(lambda: last_flow() == [("failed", "Connection timed out")], last_flow)


@pytest.mark.security
def test_a_grant_lasts_while_the_core_uses_it_and_ends_when_it_is_evicted(internet, client_with):
    host, client = internet[0], client_with("shared.test:7", "*.site.test:8", "*.flood.test:9")
    internet.records["*.flood.test"] = [CDN]
    client("gethostbyname('shared.test'), gethostbyname('www.site.test')")
    for port in (7, 8):
        assert_served_by_core(host, client, CDN, port)
    for start, end in ((0, MAX_PER_ADDRESS - 100), (MAX_PER_ADDRESS - 100, MAX_PER_ADDRESS + 10)):
        assert client(f"tcp({CDN!r}, 8)") == "ok"
        for first in range(start, end, 400):
            client(f"look_up_all([[str(n), 'flood', 'test'] for n in range({first}, {min(first + 400, end)})])")
    assert client(f"[tcp({CDN!r}, 7), tcp({CDN!r}, 8)]") == ["EACCES", "ok"]


@pytest.mark.extended
def test_the_hosts_file_and_routes_are_followed_at_once(internet, client_with):
    host, listed, free = internet[0], client_with("filed.test"), client_with()
    host.hosts_file.write_text(f"127.0.0.1 localhost\n{LISTED} filed.test\n")
    assert_served_by_core(host, listed, LISTED)
    assert_served_by_core(host, free, GIT4)
    assert listed(f"tcp({GIT4!r})") == "EACCES", "another program's decision"
    assert_served_by_core(host, listed, LISTED)
    host.hosts_file.write_text(f"127.0.0.1 localhost\n{LISTED} other.test\n")
    assert listed(f"tcp({LISTED!r})") == "EACCES"

    internet.serve(in_virtual_range := "100.100.1.1", 7)
    host.namespace.ip(f"route add {in_virtual_range} via 10.77.0.254")
    assert free(f"[tcp({in_virtual_range!r}) for _ in range(3)]") == ["ok"] * 3
    host.namespace.ip(f"route del {in_virtual_range}")
    assert free(f"tcp({in_virtual_range!r})") == "EHOSTUNREACH"


@pytest.mark.security
def test_a_new_policy_audits_denies_and_cuts(internet, client_with):
    host, client = internet[0], client_with(name="ruled")
    assert_served_by_core(host, client, GIT4)
    client(f"held = call({GIT4!r}, 7)")
    apply(host, "default = 'allow'\n" + rule("audit", "name = 'ruled'", "port = 7"))
    assert client(f"[tcp({GIT4!r}) for _ in range(2)]") == ["ok"] * 2
    assert [row["rule"][:6] for row in host.ask("denials") if row["client"] == "ruled"][:1] == ["audit:"]
    assert_served_by_core(host, client, GIT4, 8)
    apply(host, "default = 'deny'\n", "--cut")
    assert client(f"[tcp({GIT4!r}, 8), echoes(held) == 'ok']") == ["EACCES", False]
    host.control("policy", "rollback", "0")


def comparisons(host, do, log):
    """Return how often the only worker calls kcmp(2) while this is done."""
    needs.need("strace")
    [pid] = (row["pid"] for row in host.ask("status")["processes"] if row["role"].startswith("worker"))
    status = Path(f"/proc/{pid}/status")
    with subprocess.Popen(["strace", "-qqe", "trace=kcmp", "-o", log, f"-p{pid}"]) as tracer:
        try:
            wait_until(lambda: f"TracerPid:\t{tracer.pid}\n" in status.read_text(), lambda: "strace")
            do()
        finally:
            tracer.terminate()
    return log.read_text().count("kcmp(")


@pytest.mark.extended
def test_a_new_epoll_is_found_among_many_descriptors_and_epolls(internet, client_with, tmp_path):
    client = client_with()
    client("held = [os.eventfd(0) for _ in range(400)] + [select.epoll() for _ in range(90)]")
    connect = f"""
with select.epoll() as loop, socket() as s:
    loop.register(s, select.EPOLLIN); s.connect(({GIT4!r}, 7)); s.send(b'x')
    assert loop.poll(TIMEOUT) == [(s.fileno(), select.EPOLLIN)]
"""
    grown = counted(internet[0], lambda: client(connect))
    assert (grown["by_python"], grown["egress"]) == (0, TIMES)
    assert 90 < comparisons(internet[0], lambda: client(connect), tmp_path / "log") < 400, "all numbers were tried"

    # The last epoll is gone, and no other process can have it.
    grown = counted(internet[0], lambda: client(f"held.append(os.eventfd(0))\n{connect}"))
    assert (grown["by_python"], grown["egress"]) == (0, TIMES)

    # An epoll that was moved far away is not mistaken for the new one at its number.
    client(f"""
with select.epoll() as first, socket() as s:
    s.connect(({GIT4!r}, 7)); moved = select.epoll.fromfd(os.dup2(first.fileno(), 900))
with moved, select.epoll(), socket() as s:
    moved.register(s, select.EPOLLIN); s.connect(({GIT4!r}, 7)); s.send(b'x')
    assert moved.poll(TIMEOUT) == [(s.fileno(), select.EPOLLIN)]
""")

    # Too many epolls are left to Python.
    client("held += [select.epoll() for _ in range(150)]")
    assert counted(internet[0], lambda: client(connect))["egress"] == TIMES
