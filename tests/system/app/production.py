"""examples/shop on three hosts, with nginx, gunicorn and PostgreSQL, and with clients at each of its ways in.

Host `a` has two instances of each server, and `b` has one, and the migration. Host `c` has the database, and is the
gateway. A fourth machine is outside the cluster.
"""

import pwd
import re
import shutil
import subprocess
import time
from collections import Counter
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

import pytest

from support import modes, released
from support.needs import need
from support.program import wait_until
from system.app import customers
from system.app.folders import Folder

EXAMPLE = Path(__file__).parents[3] / "examples/shop"
SERVERS = ("api", "web", "edge")
#: What each kind of bad release appends to which file, and the instance at which its deploy halts.
FAULTS = {
    "code": ("api.py", "import payments\n", "api"),
    "settings": ("nginx.conf", "misspelled on;\n", "(web|edge)"),
    "migration": ("schema.sql", "ALTER TABLE missing ADD note text;\n", "migrate"),
}
#: A port that closes resets the connections in its queue. The count of orders shows that no server took their requests.
_CLOSED = ("ConnectionRefusedError", "ConnectionResetError")
#: The ways that lead to the only instance of `web` on `b`, each with its answers while that is away.
_REFUSALS = {"expose on b": _CLOSED, "open on b": (*_CLOSED, "503 ")}


def _application_file(root, instances):
    """Return the example's file with an opened port, and with the part `edge`, which is `web` at the gateway."""
    text = (EXAMPLE / "app.toml").read_text().replace("/srv/shop", str(root))
    text = text.replace("instances = 2", f"instances = {instances}")
    edge = text.partition("[web]")[2].replace("8080:8080", "8081:8081").replace("nginx.conf", "edge.conf")
    return f'{text}open = "8090:8080"\n[edge]{edge}at = "gateways"\n'


class ShopHost(Folder):
    """The releases on one host. Commands run in the link `current`."""

    def __init__(self, host, python, instances):
        super().__init__(host, python, "shop")
        self.root, self.path = self.path, self.path / "current"
        self.file = _application_file(self.root, instances)

    def install(self, number, *, fault=None, keeps_connections=False):
        """Make a release the current one. If it `keeps_connections`, its nginx never closes them before its stop."""
        release = self.root / f"releases/{number}"
        shutil.copytree(EXAMPLE, release)
        self.switch.mode.program_owner.give(release)
        self.link(number)
        self.write("app.toml", self.file)
        if fault:
            name, line, _ = FAULTS[fault]
            self.write(name, (release / name).read_text() + line)
        limit = "keepalive_time 1h" if keeps_connections else "keepalive_time 1s"
        settings = (release / "nginx.conf").read_text().replace("keepalive_time 5s", limit)
        self.write("nginx.conf", settings)
        self.write("edge.conf", settings.replace("8080", "8081"))

    def link(self, number):
        self.path.unlink(missing_ok=True)
        self.path.symlink_to(f"releases/{number}")


class Shop:
    """The application in its cluster. After a `load`, `requests` has all that its clients have sent."""

    def __init__(self, lab, python):
        self._lab, self._python = lab, python
        self.hosts = [ShopHost(host, python, instances) for host, instances in zip(lab, (2, 1, 1), strict=False)]
        self.a, self.b, self.c = self.hosts
        self.requests = []
        self._clients = {}
        self._deploys_on_b = []

    def start(self, old_command=None):
        """Start release 1. With `old_command`, that runs `a` and `c`."""
        a, b, c = (each.switch for each in self.hosts)
        if old_command:
            released.use(a, old_command)
            released.use(c, old_command)
        a.up("--node-interface", "eth0", "--node-name", "a")
        b.up("--join", a.token(), "--node-name", "b")
        c.up("--join", a.token(), "--node-name", "c", "--gateway", "eth0", "--gateway-allow", "nobody:shop")
        self._lab.await_members([a, b, c])
        for each in self.hosts:
            each.install(1)
        [initdb] = Path("/usr/lib/postgresql").glob("*/bin/initdb")
        command = [initdb, "--no-sync", "--auth=trust", "--no-locale", self.c.root / "data"]
        subprocess.run(command, check=True, capture_output=True, cwd="/", **c.mode.program_owner.popen_arguments())
        parts = {self.c: ["db"], self.b: ["migrate", *SERVERS], self.a: SERVERS}
        for command in [each.start("up", "-d", "--only", *keys) for each, keys in parts.items()]:
            assert command.wait() == 0, command
        for host in (a, b, c):
            self._await_servers(host)

    def _await_servers(self, host):
        def states():
            return [row["state"] for row in host.services("shop") if row["port"] != 5432]

        wait_until(lambda: states() == ["up"] * 3 * len(SERVERS), lambda: f"the servers on {host!r}: {states()}")

    def deploy(self, host, *options, status=0):
        """Bring a host to its current release, and return the command's messages."""
        started_at = time.monotonic()
        messages = host.app("up", "-d", *options, status=status).stderr
        if host is self.b:
            self._deploys_on_b.append((started_at, time.monotonic()))
        return messages

    def release(self, number, *options, keeps_connections=False):
        """Deploy a new release on one host after the other, and wait until each client has seen it."""
        for host in (self.b, self.a):
            host.install(number, keeps_connections=keeps_connections)
            self.deploy(host, *options)
        self.await_release(number)

    def fail_and_go_back(self, host, fault, good):
        """Deploy a release that cannot start, serve on, and return to the release `good`."""
        host.install(f"{good}-{fault}", fault=fault)
        messages = self.deploy(host, status=1)
        assert re.search(rf"because {FAULTS[fault][2]}\S* has failed", messages), messages
        self.await_release(good)
        host.link(good)
        self.deploy(host)

    def await_release(self, number):
        since = time.monotonic()

        def missing():
            served = {each[:2] for each in self._sent() if each.release == number and each.started_at > since}
            return {(way, kind) for way in self._clients for kind in ("new", "kept")} - served

        wait_until(lambda: not missing(), lambda: f"release {number} for {missing()}: {self._sent()[-5:]}")

    @contextmanager
    def load(self):
        """Send requests during the block, which begins once each client has had an answer."""
        a, b, c, outside = self._lab
        program = shutil.copy(customers.PROGRAM, outside.base)
        owner = a.mode.program_owner

        def client(host, port, header="shop"):
            return [self._python, "-S", program, host, str(port), header]

        def native(host, *address):
            host.programs.append(host.start(client(*address), "client", owner))
            return host.programs[-1]

        self._clients = {
            "localhost on b": self.b.start("run", "--", *client("localhost", 8080)),
            "localhost on c": self.c.start("run", "--", *client("localhost", 8080)),
            "name on c": c.run(client("shop", 8080)),
            "open on a": native(a, "127.0.0.1", 8090, "shop.localhost:8090"),
            "open on b": native(b, "127.0.0.1", 8090, "shop.localhost:8090"),
            "expose on a": native(outside, a.ipv4, 8080),
            "expose on b": native(outside, b.ipv4, 8080),
            "gateway": native(outside, c.ipv4, 8081),
        }
        for each in self._clients.values():
            each.wait_output("new ")
            each.wait_output("kept ")
        yield
        for each in self._clients.values():
            assert each.terminate() == 0, each
        self.requests = self._sent()

    def _sent(self):
        return [each for way, client in self._clients.items() for each in customers.requests_in(client.output(), way)]

    def failures(self):
        """Return the failed requests, without the refusals at the ports of `b` during its deploys."""
        return [each for each in self.requests if each.release is None and not self._may_be_refused(each)]

    def _may_be_refused(self, request):
        is_refusal = request.way in _REFUSALS and request.outcome.startswith(_REFUSALS[request.way])
        during = (request.started_at < end and request.ended_at > start for start, end in self._deploys_on_b)
        return is_refusal and any(during)

    def assert_nothing_lost(self):
        """Check that no request has failed, and that the database has exactly one order for each answer."""
        print(Counter((each.way, each.kind, "served" if each.release else each.outcome[:22]) for each in self.requests))
        assert not self.failures(), self.failures()
        query = [need("psql"), "-Atc", "SELECT count(*) FROM orders"]
        assert int(self.c.app("run", "--", *query).stdout) == sum(bool(each.release) for each in self.requests)


@pytest.fixture
def shop(hosts, python):
    """A `Shop` that has not been started. Its user needs a name, for PostgreSQL."""
    for program in ("nginx", "gunicorn", "pg_ctlcluster"):
        need(program)
    user = pwd.getpwnam("nobody")
    mode = replace(modes.MODES[2], program_owner=modes.Person(user.pw_uid, user.pw_gid))
    made = Shop(hosts(4, mode=mode), python)
    yield made
    for each in made.hosts:
        each.close()
