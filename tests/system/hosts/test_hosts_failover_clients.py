"""Real clients reach the remaining instance when the first refuses late or is silent, with 20 ms of delay."""

import dataclasses
import re
import shutil
import subprocess
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from appswitch.table.codec import host_id
from appswitch.trap.transports.background import SHARED, USED_BEFORE_ASKING
from appswitch.trap.transports.remote import MAX_SLOW_HANDSHAKES
from support import modes
from support.constants import environment_with
from support.delay import slow_link
from support.hosts import Hosts
from support.needs import need
from support.program import wait_until
from system.hosts.by_hand import carry, name_of, put, remote_row, rows_of, up_all

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(modes.MYSELF.uid != 0, reason="hosts need root"),
    pytest.mark.not_in("secure", "owners", "restart", reason="has no router, and copies the rows itself"),
]

SOURCES = Path(__file__).with_name("src") / "failover"
VIP = "10.5.1.1"
PORTS = range(100, 150)
SILENT_PORT = 9
#: The instances of this host are tried first.
FIRST_HOST = min((f"first-{number}" for number in range(40)), key=host_id)
CLIENTS = {
    "curl": "curl -sS http://$0:$1/",
    "git": "git ls-remote http://$0:$1/",
    "php": """php -n -r 'readfile("http://$argv[1]/");' $0:$1""",
    "psql": "psql -U test -h $0 -p $1 'sslmode=disable gssencmode=disable' 2>&1",
    "java": "java -Xshare:auto -XX:TieredStopAtLevel=1 Client.java $0 $1",
    "go": "./client $0:$1",
    "node": """node -e 'http.get(process.argv[1], reply => reply.pipe(process.stdout))' http://$0:$1/""",
    "python3": """python3 -c "import urllib.request as web; print(web.urlopen('http://$0:$1/', timeout=60).read())" """,
    "ruby": """ruby -rnet/http -e 'puts Net::HTTP.get(URI(ARGV[0]))' http://$0:$1/""",
    "pgbouncer": "sh pgbouncer.sh $0 $1",
    "nginx": "sh proxy.sh nginx $0:$1",
    "haproxy": "sh proxy.sh haproxy $0:$1",
}
QUICK_CLIENTS = ("curl", "python3", "ruby")
#: Seconds that replace the longest hold of a connect, so that the tests' slow machines do not exceed it.
LONG_PARK_TIME = 1.5


class Lab:
    """A client's host, and a server on another. Each port of the server is a service that one test uses."""

    def __init__(self, hosts):
        self.near, self.far = hosts
        self._unused = iter(PORTS)
        self._rows = []

    def service(self, first, port=None):
        """Return the port of a new service with two instances, of which the first is refusing, silent or working.

        At a given `port`, there is no second instance.
        """
        port = port or next(self._unused)
        address = self.far.neighbour(port)  # of its own, because a silent host is tried last for a while
        self.far.namespace.ip(f"addr add {address} dev eth0 nodad")
        row = remote_row(VIP, port, (address, SILENT_PORT if first == "silent" else 1))
        if first == "working":
            [row] = [row for row in rows_of(self.far) if row.port == port]
        # The weight keeps it first if a signal restarts a connect, which then takes another turn of the round-robin.
        weight = row.weight if first == "working" else 100
        self._rows.append(dataclasses.replace(row, host=FIRST_HOST, listener="", cookie=0, since=0.0, weight=weight))
        put(self.near, FIRST_HOST, self._rows)
        return port

    def spliced(self):
        return self.near.ask("status")["counters"]["spliced"]

    def verdicts(self, port):
        flows = self.near.cli("flows", "-o", "json")
        return [(flow["host"], flow["verdict"]) for flow in flows if flow["port"] == port]

    def copy_reasons(self, port):
        return [
            flow["copied"] for flow in self.near.cli("flows", "-o", "json") if flow["port"] == port and flow["copied"]
        ]

    def unknown_client(self, *steps):
        """Run the steps of client.pl, and return the seconds that each connect() took."""
        output = self.near.check([need("perl"), "client.pl", VIP, *steps], status=0).stdout
        assert output.count("served") == len(steps)
        return [float(seconds) for seconds in re.findall(r"connect took (\S+)", output)]


@contextmanager
def new_lab(appswitch_command, python, env=None):
    with closing(Hosts(2, appswitch_command, env=env)) as hosts:
        up_all(hosts)
        near, far = hosts
        shutil.copytree(SOURCES, near.work, dirs_exist_ok=True)
        far.run([python, near.work / "server.py", *map(str, PORTS)], ip=VIP).wait_output("ready")
        carry(far, near, since=9.0)
        far.namespace.drop(f"tcp dport {SILENT_PORT}")
        yield Lab(hosts)


@pytest.fixture(scope="module")
def lab(appswitch_command, python):
    """Two hosts whose handshakes take longer than a connect is held."""
    with new_lab(appswitch_command, python) as lab, slow_link(lab.near.namespace, 0.02):
        yield lab


@pytest.fixture(scope="module")
def parking_lab(appswitch_command, python, tmp_path_factory):
    """Two hosts that park a connect for LONG_PARK_TIME. Each test sets the delay of their link."""
    constants = {"peer.dialer.CONNECT_TIMEOUT": 30.0, "trap.transports.remote.MAX_PARK_TIME": LONG_PARK_TIME}
    with new_lab(appswitch_command, python, environment_with(tmp_path_factory.mktemp("hold"), constants)) as lab:
        yield lab


@pytest.mark.parametrize("failure", ["refusing", "silent"])
@pytest.mark.parametrize(
    "client",
    [name if name in QUICK_CLIENTS else pytest.param(name, marks=pytest.mark.extended) for name in CLIENTS],
)
def test_a_real_client_reaches_the_remaining_instance(lab, client, failure):
    need(client)
    if client == "go":
        subprocess.run(["go", "build", "client.go"], cwd=lab.near.work, env=lab.near.environment(), check=True)
    port = lab.service(failure)
    spliced = lab.spliced()
    result = lab.near.check(["sh", "-c", CLIENTS[client], VIP, str(port)])
    assert "served" in result.stdout, result
    assert lab.spliced() == spliced
    wait_until(lambda: (name_of(lab.far), "allowed") in lab.verdicts(port), lambda: str(lab.verdicts(port)))
    assert {verdict for host, verdict in lab.verdicts(port) if host == FIRST_HOST} - {"allowed"}


@pytest.mark.parametrize("failure", ["refusing", "silent"])
@pytest.mark.parametrize("way", ["asks", "polls"])
def test_the_first_connect_of_an_unknown_client_shows_no_error(lab, way, failure):
    port = lab.service(failure)
    lab.unknown_client(f"{way}:{port}")
    assert lab.copy_reasons(port) == ([] if way == "asks" else [USED_BEFORE_ASKING])
    shown = f"data is copied: {USED_BEFORE_ASKING}" in lab.near.cli("flows", "--wide", "--to", f"{VIP}:{port}")
    assert shown == (way == "polls")


@pytest.mark.parametrize("is_blocking", [True, False])
def test_a_socket_that_another_host_has_refused_connects_locally_by_tcp(lab, actor_on, is_blocking):
    name, port = f"local-{is_blocking}".lower(), lab.service("refusing", port=PORTS.stop + is_blocking)
    server, client = actor_on(lab.near, name), actor_on(lab.near)
    server("listener = listen(80)")
    client("sock = socket()")
    assert client.errno(f"sock.connect(({VIP!r}, {port}))") == "ECONNREFUSED"
    client(f"sock.setblocking({is_blocking}); address = gethostbyname({name!r}), 80")
    results = [client.errno("sock.connect(address)") for _ in range(3)]
    assert results == ([None, "EISCONN", "EISCONN"] if is_blocking else ["EINPROGRESS", None, "EISCONN"])
    server("accepted, peer = take(listener); accepted.sendall(b'last words'); accepted.close()")
    assert client("sock.getsockname()") == server("peer")
    client("poll = select.poll(); poll.register(sock, select.POLLRDHUP)")
    assert client("poll.poll(TIMEOUT * 1000)[0][1] == select.POLLRDHUP"), "a Unix pair would add POLLHUP"
    assert client("sock.recv(99).decode()") == "last words"


def test_a_fork_during_the_connect_leaves_both_processes_a_working_socket(lab, actor_on):
    port, client = lab.service("working"), actor_on(lab.near)

    def is_still_connecting():
        """Begin a connect. On a busy machine, it may complete within connect(), which leaves nothing to copy."""
        client(f"sock, _ = begin_call({VIP!r}, {port}); is_writable = bool(select.select([], [sock], [], 0)[1])")
        if client("is_writable"):
            client("sock.close()")
            return False
        return True

    wait_until(is_still_connecting, lambda: "a connect that outlasts its call")
    client("events(sock)")
    client("in_child(lambda: pending_error(sock))")
    client("sock.settimeout(TIMEOUT); sock.sendall(b'GET / HTTP/1.0')")
    assert "served" in client("read_all(sock)")
    assert lab.copy_reasons(port) == [SHARED]


def test_a_socket_keeps_sending_sigio(lab, actor_on):
    port, client = lab.service("working"), actor_on(lab.near)
    client("import signal; _ = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGIO])")
    client(f"sock, _ = begin_call({VIP!r}, {port}); events(sock); fcntl.fcntl(sock, fcntl.F_SETOWN, os.getpid())")
    assert client("pending_error(sock)") is None
    client("fcntl.fcntl(sock, fcntl.F_SETFL, os.O_ASYNC); sock.sendall(b'GET / HTTP/1.0')")
    assert client("signal.sigtimedwait([signal.SIGIO], TIMEOUT) is not None")


def test_a_client_that_was_seen_to_ask_may_ask_late(lab):
    working = lab.service("working")
    spliced = lab.spliced()
    lab.unknown_client(f"asks:{working}", f"late:{working}")
    assert lab.spliced() == spliced


@pytest.mark.extended
def test_on_a_lan_a_client_that_only_polls_is_not_copied(parking_lab):
    lab = parking_lab
    working, refusing = lab.service("working"), lab.service("refusing")
    spliced = lab.spliced()
    with slow_link(lab.near.namespace, 0.02):
        lab.unknown_client(f"polls:{refusing}", *[f"polls:{working}"] * 5)
        lab.unknown_client(*[f"repeats:{working}", f"polls:{working}"] * 5)  # as redis-benchmark does
        assert lab.spliced() == spliced
        lab.unknown_client(*[f"asks:{working}", f"polls:{working}"] * 10)
        assert lab.spliced() == spliced + 1


def test_a_client_is_parked_only_until_it_has_asked(parking_lab):
    working, round_trip = parking_lab.service("working"), LONG_PARK_TIME / 2
    with slow_link(parking_lab.near.namespace, round_trip):
        first, second = parking_lab.unknown_client(*[f"asks:{working}"] * 2)
    assert second < round_trip <= first


@pytest.mark.extended
def test_a_burst_over_a_slow_link_is_not_parked_one_by_one(parking_lab):
    lab = parking_lab
    working = lab.service("working")
    with slow_link(lab.near.namespace, LONG_PARK_TIME + 0.5):
        output = lab.near.check([need("perl"), "burst.pl", VIP, str(working), "20"], status=0).stdout
    assert sum(float(seconds) >= LONG_PARK_TIME for seconds in output.split()) == MAX_SLOW_HANDSHAKES
    with slow_link(lab.near.namespace, 0.02):  # one quick handshake restores the holds
        lab.unknown_client(f"asks:{working}")
        spliced = lab.spliced()
        lab.unknown_client(f"polls:{working}")
        assert lab.spliced() == spliced
