"""Real clients reach the remaining instance when the first refuses late or is silent, with 20 ms of delay."""

import dataclasses
import shutil
import subprocess
from contextlib import closing
from pathlib import Path

import pytest

from appswitch.table.codec import host_id
from support import modes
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
PORTS = range(100, 140)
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


class Lab:
    """A client's host, and a server on another. Each port of the server is a service that one test uses."""

    def __init__(self, hosts):
        self.near, self.far = hosts
        self._unused = iter(PORTS)
        self._rows = []

    def service(self, first):
        """Return the port of a new service with two instances, of which the first is refusing, silent or working."""
        port = next(self._unused)
        address = self.far.neighbour(port)  # of its own, because a silent host is tried last for a while
        self.far.namespace.ip(f"addr add {address} dev eth0 nodad")
        row = remote_row(VIP, port, (address, SILENT_PORT if first == "silent" else 1))
        if first == "working":
            [row] = [row for row in rows_of(self.far) if row.port == port]
        self._rows.append(dataclasses.replace(row, host=FIRST_HOST, listener="", cookie=0, since=0.0))
        put(self.near, FIRST_HOST, self._rows)
        return port

    def spliced(self):
        return self.near.ask("status")["counters"]["spliced"]

    def verdicts(self, port):
        flows = self.near.cli("flows", "-o", "json")
        return [(flow["host"], flow["verdict"]) for flow in flows if flow["port"] == port]

    def unknown_client(self, *steps):
        output = self.near.check([need("perl"), "client.pl", VIP, *steps], status=0).stdout
        assert output.count("served") == len(steps)


@pytest.fixture(scope="module")
def lab(appswitch_command, python):
    with closing(Hosts(2, appswitch_command)) as hosts:
        up_all(hosts)
        near, far = hosts
        shutil.copytree(SOURCES, near.work, dirs_exist_ok=True)
        far.run([python, near.work / "server.py", *map(str, PORTS)], ip=VIP).wait_output("ready")
        carry(far, near, since=9.0)
        far.namespace.drop(f"tcp dport {SILENT_PORT}")
        with slow_link(near.namespace, 0.02):
            yield Lab(hosts)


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


def test_a_client_that_was_seen_to_ask_sees_no_error_and_is_not_copied(lab):
    working = lab.service("working")
    spliced = lab.spliced()
    lessons = [f"asks:{working}"] * 5  # on a busy machine, a handshake can end before the switch looks at it
    lab.unknown_client(*lessons, f"asks:{lab.service('refusing')}", f"asks:{lab.service('silent')}", f"late:{working}")
    assert lab.spliced() == spliced


def test_a_client_that_only_polls_gets_no_placeholder(lab):
    working = lab.service("working")
    spliced = lab.spliced()
    lab.unknown_client(*[f"polls:{working}"] * 5)
    lab.unknown_client(*[f"repeats:{working}", f"polls:{working}"] * 5)  # as redis-benchmark does
    assert lab.spliced() == spliced
    lab.unknown_client(*[f"asks:{working}", f"polls:{working}"] * 10)
    assert lab.spliced() <= spliced + 1
