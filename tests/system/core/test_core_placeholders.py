"""The core serves the placeholder of a connect that may fail over, with the results that Python gives."""

import errno
import itertools
import os
import select
import signal
from contextlib import closing
from pathlib import Path

import pytest

from appswitch.trap.transports.background import SENDS_SIGNALS, SHARED, USED_BEFORE_ASKING
from support import modes
from support.constants import environment_with
from support.delay import slow_link
from support.hosts import Hosts
from support.program import wait_until
from system.core.counting import TIMES, counted

pytestmark = [pytest.mark.slow, pytest.mark.skipif(modes.MYSELF.uid != 0, reason="hosts need root")]

#: On a busy machine, a normal connect must not count as slow, nor a client be examined again in the middle of a count.
CONSTANTS = {
    "trap.other_hosts.core_placeholders.SLOW_AFTER": 2.0,
    "trap.transports.remote.MAX_PARK_TIME": 1.0,
    "trap.inspection.failover_clients._RECHECK_INTERVAL": 600.0,
}
BEGIN = "s, _ = begin_call(web, port); events(s)"
ASK = "assert pending_error(s) is None"
ECHO = "(s.settimeout(TIMEOUT), s.send(b'?'), s.recv(1).decode())[2]"
SERVE = """
def answer(sock):
    with sock:
        sock.recv(1) and sock.send(WORD)
def serve(listener):
    while True:
        threading.Thread(target=outcome_of, args=[lambda sock=listener.accept()[0]: answer(sock)], daemon=True).start()
"""
CONNECTS = {
    "plain": f"{BEGIN}; {ASK}",
    "from an IPv6 socket": f"s, _ = begin_call('::ffff:' + web, port); events(s); {ASK}",
    "made blocking": f"{BEGIN}; s.setblocking(True); {ASK}; assert os.get_blocking(s.fileno())",
    "with options": f"""
s = socket(); s.setblocking(False); s.setsockopt(IPPROTO_TCP, TCP_KEEPIDLE, 77); s.connect_ex((web, port))
s.setsockopt(SOL_SOCKET, SO_KEEPALIVE, 1); events(s); name = s.getsockname(); {ASK}
assert (s.getsockopt(IPPROTO_TCP, TCP_KEEPIDLE), s.getsockopt(SOL_SOCKET, SO_KEEPALIVE)) == (77, 1)
assert (s.getsockname(), s.getpeername(), os.get_inheritable(s.fileno())) == (name, (web, port), False)
""",
    "in an epoll": f"""
s = None; s = socket(); s.setblocking(False); poller.register(s, select.EPOLLOUT); s.connect_ex((web, port))
assert poller.poll(TIMEOUT); {ASK}; assert poller.poll(TIMEOUT) == [(s.fileno(), select.EPOLLOUT)]; poller.unregister(s)
""",
}


class Lab:
    """Two instances on one host, and clients on another. Each client has a port of its own."""

    def __init__(self, hosts, without):
        self.far, self.near = hosts
        self.without = without
        self._ports = itertools.count(100)

    def client(self, actor_on, first=CONNECTS["plain"]):
        """Return a client that has made the connect `first` a few times, and its port."""
        port = next(self._ports)
        for word in "ab":
            server = actor_on(self.far, "web")
            server(
                f"{SERVE}\nWORD = b'{word}'; threading.Thread(target=serve, args=[listen({port})], daemon=True).start()"
            )
        self.near.wait_service("web", port, count=2)
        client = actor_on(self.near)
        client(f"web, port = gethostbyname('web'), {port}; poller = select.epoll()")
        for _ in range(3):
            client(first)
        return client, port

    def copy_reasons(self, port):
        flows = self.near.cli("flows", "-o", "json")
        return [flow["copied"] for flow in flows if flow["port"] == port and flow["copied"]]

    def workers(self):
        return {row["pid"] for row in self.near.ask("status")["processes"] if row["role"].startswith("worker")}

    def restart_workers(self):
        pids = self.workers()
        for pid in pids:
            os.kill(pid, signal.SIGKILL)
        wait_until(lambda: pids.isdisjoint(self.near.processes()), lambda: "new workers")

    def open_sockets(self):
        links = (link for pid in self.workers() for link in Path(f"/proc/{pid}/fd").iterdir())
        return sum(link.is_socket() for link in links)


@pytest.fixture(
    scope="module",
    params=["", *(pytest.param(name, marks=pytest.mark.extended) for name in ("core-placeholder", "epoll-reader"))],
    ids=["core", "python", "core-without-reader"],
)
def lab(request, appswitch_command, tmp_path_factory):
    environment = environment_with(tmp_path_factory.mktemp("placeholders"), CONSTANTS)
    with closing(Hosts(2, appswitch_command, env=environment | {"APPSWITCH_WITHOUT": request.param})) as hosts:
        hosts.up()
        with slow_link(hosts[0].namespace, 0.02):
            yield Lab(hosts, request.param)
        assert hosts[1].counters()["faults"] == 0


def test_the_real_socket_replaces_the_placeholder(lab, actor_on):
    client, port = lab.client(actor_on)
    for how, code in CONNECTS.items():
        words = []
        grown = counted(lab.near, lambda code=code, words=words: (client(code), words.append(client(ECHO))))
        assert (grown["remote"], grown["spliced"], words.count("a")) == (TIMES, 0, words.count("b")), how
        assert (grown["in_python"] > 0) == (lab.without == "core-placeholder"), how
    flows = [flow for flow in lab.near.cli("flows", "-o", "json") if flow["port"] == port]
    assert {(flow["verdict"], flow["transport"]) for flow in flows} == {("allowed", "remote")}


def test_a_client_that_never_asks_is_parked_until_it_gets_the_real_socket(lab, actor_on):
    client, port = lab.client(actor_on, first=BEGIN)
    in_epoll = "s = None; s = socket(); s.setblocking(False); poller.register(s, select.EPOLLOUT)\n"
    in_epoll += "s.connect_ex((web, port)); assert poller.poll(0) == [(s.fileno(), select.EPOLLOUT)]"
    for code in ("s, code = begin_call(web, port); assert code == 'EINPROGRESS' and events(s, timeout=0)", in_epoll):
        grown = counted(lab.near, lambda code=code: (client(code), client(ECHO)))
        assert (grown["remote"], grown["spliced"]) == (TIMES, 0), code
        assert (grown["in_python"] > 0) == (lab.without == "core-placeholder"), code
    client("s = socket(); s.setblocking(False); other = s.dup(); s.connect_ex((web, port))")
    assert client("os.path.sameopenfile(other.fileno(), s.fileno())")
    assert client(ECHO) in "ab"
    assert lab.copy_reasons(port) == []


@pytest.mark.parametrize("ending", ["timeout", "signal"])
def test_a_parked_connect_continues_after_its_call_has_returned(lab, actor_on, ending):
    client, _ = lab.client(actor_on, first=BEGIN)
    client("import signal; _ = signal.signal(signal.SIGUSR1, lambda *_: None)")
    lab.far.namespace.drop("tcp flags syn")
    try:
        client.begin("s, _ = begin_call(web, port)")
        if ending == "signal":
            wait_until(lambda: lab.near.parked() or lab.far.namespace.dropped() > 1, lambda: "the connect")
            os.kill(client.pid, signal.SIGUSR1)
        client.end()
        assert client("events(s, timeout=0)") == 0
    finally:
        lab.far.namespace.pass_all()
    client(f"events(s); {ASK}")
    assert client(ECHO) in "ab"
    wait_until(lambda: not lab.near.parked(), lambda: "the end of the held call")
    lab.restart_workers()  # they may have taken the other host for silent


def test_unusual_steps_still_lead_to_the_real_socket(lab, actor_on):
    client, port = lab.client(actor_on)
    steps = (
        f"{BEGIN}; other = s.dup(); {ASK}; assert os.path.sameopenfile(other.fileno(), s.fileno())",
        f"{BEGIN}; s.connect((web, port))",
        f"s, _ = begin_call(web, port); {ASK}; events(s); {ASK}",
        f"{BEGIN}; s.setsockopt(IPPROTO_TCP, TCP_KEEPCNT, 3); {ASK}\n"
        "assert s.getsockopt(IPPROTO_TCP, TCP_KEEPCNT) == 3",
        f"{BEGIN}; libc = ctypes.CDLL(None, use_errno=True); libc.getsockopt(s.fileno(), SOL_SOCKET, SO_ERROR, 0, 0)\n"
        f"assert ctypes.get_errno() == {errno.EFAULT}; {ASK}",
    )
    for code in steps:
        client(code)
        assert client(ECHO) in "ab", code
    assert lab.copy_reasons(port) == []


@pytest.mark.parametrize(
    ("code", "reason"),
    [
        pytest.param(BEGIN, USED_BEFORE_ASKING, id="never-asks"),
        pytest.param(f"{BEGIN}; in_child(lambda: pending_error(s))", SHARED, id="a-child-asks"),
        pytest.param(
            f"{BEGIN}; child = subprocess.Popen(['sleep', '60'], stdin=s); {ASK}; child.kill()", SHARED, id="forks"
        ),
        pytest.param(f"{BEGIN}; fcntl.fcntl(s, fcntl.F_SETOWN, os.getpid()); {ASK}", SENDS_SIGNALS, id="sigio"),
    ],
)
def test_a_placeholder_that_cannot_be_replaced_has_its_data_copied(lab, actor_on, code, reason):
    client, port = lab.client(actor_on)
    client(code)
    assert client(ECHO) in "ab"
    assert lab.copy_reasons(port) == [reason]


def test_a_thread_that_waits_on_the_placeholder_gets_the_reply(lab, actor_on):
    client, _ = lab.client(actor_on)
    client(f"{BEGIN}; s.setblocking(True); replies = []")
    client("reader = threading.Thread(target=lambda: replies.append(outcome_of(lambda: s.recv(1).decode())))")
    client("reader.start()")
    blocked_on = "open(f'/proc/self/task/{reader.native_id}/syscall').read().split()[1:2]"
    wait_until(lambda: client(f"{blocked_on} == [hex(s.fileno())]"), lambda: "the thread's recv()")
    client(f"{ASK}; s.send(b'?'); reader.join(TIMEOUT)")
    assert client("replies") in (["a"], ["b"])


def test_closed_placeholders_leave_no_sockets(lab, actor_on):
    client, _ = lab.client(actor_on)
    before = lab.open_sockets()
    client("for _ in range(10): begin_call(web, port)[0].close()")
    client(f"for _ in range(10): {BEGIN}; s.close()")
    client(f"for _ in range(10): {BEGIN}; {ASK}; s.close()")
    wait_until(lambda: lab.open_sockets() <= before, lambda: f"{before} sockets, not {lab.open_sockets()}")


def test_a_pending_connect_survives_its_worker(lab, actor_on):
    client, _ = lab.client(actor_on)
    lab.far.namespace.drop("tcp flags syn")
    client("s, _ = begin_call(web, port)")
    lab.restart_workers()
    lab.far.namespace.pass_all()
    client(f"events(s); {ASK}")
    assert client(ECHO) in "ab"


@pytest.mark.parametrize("verdict", ["reject with tcp reset", "drop"], ids=["refusing", "silent"])
@pytest.mark.parametrize("first", [CONNECTS["plain"], BEGIN], ids=["asks", "held"])
def test_no_client_sees_the_first_instance_fail(lab, actor_on, verdict, first):
    client, port = lab.client(actor_on, first)
    failing = min(lab.far.services("web", port), key=lambda row: row["program"])
    lab.far.namespace.drop(f"tcp dport {failing['address'].rpartition(':')[2]}", verdict=verdict)
    try:
        client("socks = [begin_call(web, port)[0] for _ in range(2)]")
        assert client("[events(s) for s in socks]") == [select.POLLOUT] * 2
        assert client(f"[pending_error(s) or {ECHO} for s in socks]") == ["b"] * 2
    finally:
        lab.far.namespace.pass_all()
    assert lab.copy_reasons(port) == []
    lab.restart_workers()  # they would remember the failure
