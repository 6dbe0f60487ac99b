"""Measures Redis and PostgreSQL with their own benchmark tools, over persistent and per-request connections."""

import itertools
import os
import pwd
import re
import shutil
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from ..harness.bridge import SERVER_ADDRESS, Bridge
from ..harness.lab import Lab, free_port, need, wait_listening
from ..harness.procs import Unavailable
from ..harness.stats import Load

CASE = "stores"
REDIS, PIPELINED, REDIS_NEW = REDIS_CELLS = "Redis, kept connections", "Redis, 16 pipelined", "Redis, new connections"
PG, PG_NEW = PG_CELLS = "PostgreSQL, kept connections", "PostgreSQL, new connections"
CELLS = (*REDIS_CELLS, *PG_CELLS)
NATIVE, BRIDGE, APPSWITCH = "native loopback", "veth + bridge", Lab.APPSWITCH
CLIENTS = 16
PG_CLIENTS = 4
TRIAL_REQUESTS = 500
NEW_CONNECTIONS_FACTOR = 1.5
"""The duration of a Redis run with new connections, as a multiple of a wrk run's."""
REDIS_PORT, PG_PORT = 6379, 5432
PG_USER = "postgres"  # PostgreSQL refuses to run as root

Measure = Callable[[str], float]
#: Runs a client in the variant's environment, and returns its output.
Execute = Callable[[list[str]], str]
#: Takes (lab, execute, port) and returns a client, which maps (cell, host) to requests per second.
Ask = Callable[[Lab, Execute, int], Callable[[str, str], float]]
#: Takes (address, port) and returns the command line of a new server.
Serve = Callable[[str, int], list[str]]


def parse_redis(text: str) -> float:
    """Return the requests per second from `redis-benchmark --csv`, whose result line starts "GET","12345.67"."""
    found = re.search(r'^"GET[^"]*","([0-9.]+)"', text, re.MULTILINE)
    if not found:
        raise Unavailable("redis-benchmark reported something unexpected")
    return float(found[1])


def parse_pgbench(text: str) -> float:
    """Return the transactions per second from pgbench's "tps = 1234.5 (…)". With -C this includes connecting."""
    found = re.findall(r"^tps = ([0-9.]+)", text, re.MULTILINE)
    if not found:
        raise Unavailable("pgbench reported something unexpected")
    return float(found[-1])


def run(lab: Lab) -> None:
    """Measure both stores, native, over a bridge and under AppSwitch."""
    _compare(lab, REDIS_CELLS, redis(lab), REDIS_PORT, _ask_redis)
    try:
        database = _database(lab)
    except Unavailable as error:
        for name in (NATIVE, BRIDGE, *lab.BOTH_WAYS):
            lab.skip(CASE, PG_CELLS, name, str(error))
        return
    _compare(lab, PG_CELLS, database, PG_PORT, _ask_postgres)


def _compare(lab: Lab, cells: Sequence[str], server: Serve, port: int, ask: Ask) -> None:
    """Measure the cells. Every variant's client calls the server's address, so none makes a lookup."""
    kind = cells[0].partition(",")[0].lower()
    service = f"bench-{kind}"

    def errors(name: str) -> Path:
        return lab.folder / f"{kind}-{name}.err"

    def unswitched(cleanup: ExitStack, name: str, ends: tuple[list[str], list[str]], address: str, at: int) -> Measure:
        """Start the server. `ends` has the command prefixes of the server and of the client."""
        enter_server, enter_client = ends
        process = lab.procs.spawn([*enter_server, *server(address, at)], err=errors(name))
        cleanup.callback(lab.procs.stop, process)
        wait_listening(process.pid, at)
        client = ask(lab, lambda argv: lab.procs.run([*enter_client, *argv]), at)
        return lambda cell: client(cell, address)

    def native(cleanup: ExitStack) -> Measure:
        return unswitched(cleanup, "native", ([], []), "127.0.0.1", free_port())

    def bridged(cleanup: ExitStack) -> Measure:
        bridge = Bridge(lab.procs)
        return unswitched(cleanup, "bridge", (bridge.server, bridge.client), SERVER_ADDRESS, port)

    def appswitch(without: str, cleanup: ExitStack) -> Measure:
        switch = cleanup.enter_context(lab.switch(without=without))
        argv = switch.run(*server("0.0.0.0", port), name=service)
        process = lab.procs.spawn(argv, err=errors("own"), env=switch.env)
        cleanup.callback(lab.procs.stop, process)
        switch.wait_service(service, process)
        host = switch.address(service)
        client = ask(lab, lambda argv: lab.procs.run(switch.run(*argv), env=switch.env), port)
        return lambda cell: client(cell, host)

    with ExitStack() as stack:
        variants: dict[str, Measure] = {}
        both = [(name, partial(appswitch, without)) for name, without in lab.BOTH_WAYS.items()]
        for name, make in ((NATIVE, native), (BRIDGE, bridged), *both):
            lab.offer(variants, CASE, cells, name, make, stack)
        lab.alternate(CASE, cells, variants, partial(lab.results.put, CASE), reference=lab.NO_CORE)


def redis(lab: Lab) -> Serve:
    need("redis-server", "redis-benchmark")
    quiet = ["--save", "", "--appendonly", "no", "--protected-mode", "no", "--dir", str(lab.folder)]
    return lambda address, port: ["redis-server", "--bind", address, "--port", str(port), *quiet]


@dataclass
class RedisClient:
    """Runs redis-benchmark against one server."""

    lab: Lab
    execute: Execute
    port: int
    _rates: dict[str, float] = field(default_factory=dict)

    def get(self, host: str, count: float, *options: str) -> float:
        """Run `count` GET requests and return the requests per second."""
        target = ["-h", host, "-p", str(self.port)]
        load = ["-t", "get", "-c", str(CLIENTS), "-n", str(round(count))]
        return parse_redis(self.execute(["redis-benchmark", *target, *load, "--csv", *options]))

    def new_connections(self, host: str) -> float:
        """Return the requests per second with a new connection for each request."""
        return self.new_connections_load(host).rate

    def new_connections_load(self, host: str) -> Load:
        """Make a new connection for each request. The number of requests includes those of a first, trial run.

        redis-benchmark takes a count, not a duration, and rates vary twentyfold, so the last rate sets the count.
        """
        trial = 0 if host in self._rates else TRIAL_REQUESTS
        rate = self._rates.get(host) or self.get(host, TRIAL_REQUESTS, "-k", "0")
        count = max(TRIAL_REQUESTS, rate * NEW_CONNECTIONS_FACTOR * self.lab.settings.requests_s)
        self._rates[host] = self.get(host, count, "-k", "0")
        return Load(trial + round(count), self._rates[host])


def _ask_redis(lab: Lab, execute: Execute, port: int) -> Callable[[str, str], float]:
    client, seconds = RedisClient(lab, execute, port), lab.settings.requests_s

    def measure(cell: str, host: str) -> float:
        if cell == REDIS:
            return client.get(host, 20_000 * seconds)
        if cell == PIPELINED:
            return client.get(host, 200_000 * seconds, "-P", "16")
        return client.new_connections(host)

    return measure


def _database(lab: Lab) -> Serve:
    """Create pgbench's tables once, and return a factory of servers that each start with a copy of them."""
    folder = lab.folder / "postgres"
    folder.mkdir()
    as_user: list[str] = []
    if os.geteuid() == 0:
        try:
            user = pwd.getpwnam(PG_USER)
        except KeyError:
            raise Unavailable("PostgreSQL is not installed") from None
        os.chown(folder, user.pw_uid, user.pw_gid)
        as_user = ["setpriv", f"--reuid={PG_USER}", f"--regid={user.pw_gid}", "--init-groups", "--"]
    template = str(folder / "template")
    initdb, postgres, pgbench = (postgres_program(name) for name in ("initdb", "postgres", "pgbench"))
    trust = ["--auth=trust", "--no-sync", "--username=postgres"]
    lab.procs.run([*as_user, initdb, "-D", template, *trust], seconds=60)
    with open(Path(template, "pg_hba.conf"), "a") as rules:
        rules.write("host all all 0.0.0.0/0 trust\n")

    def command(data: str, address: str, port: int) -> list[str]:
        settings = {"listen_addresses": address, "unix_socket_directories": "", "fsync": "off"}
        words = [word for name, value in settings.items() for word in ("-c", f"{name}={value}")]
        return [*as_user, postgres, "-D", data, "-p", str(port), *words]

    port = free_port()
    process = lab.procs.spawn(command(template, "127.0.0.1", port), err=lab.folder / "postgres-first.err")
    try:
        wait_listening(process.pid, port)
        tables = [pgbench, "-h", "127.0.0.1", "-p", str(port), "-U", "postgres", "-i", "-q", "postgres"]
        lab.procs.run(tables, seconds=60)
    finally:
        lab.procs.stop(process, grace=10.0)

    copies = itertools.count()

    def server(address: str, port: int) -> list[str]:
        data = f"{folder}/{next(copies)}"
        lab.procs.run(["cp", "-a", template, data])
        return command(data, address, port)

    return server


def postgres_program(name: str) -> str:
    """Find a PostgreSQL program. Debian keeps most of them off the path, in a directory per version."""
    found = shutil.which(name) or next(iter(sorted(map(str, Path("/usr/lib/postgresql").glob(f"*/bin/{name}")))), None)
    if found is None:
        raise Unavailable("PostgreSQL is not installed")
    return found


def _ask_postgres(lab: Lab, execute: Execute, port: int) -> Callable[[str, str], float]:
    load = ["-c", str(PG_CLIENTS), "-T", str(max(1, round(lab.settings.requests_s)))]

    def measure(cell: str, host: str) -> float:
        command = [postgres_program("pgbench"), "-h", host, "-p", str(port), "-U", "postgres", "-n", "-S"]
        return parse_pgbench(execute([*command, *load, *(["-C"] if cell == PG_NEW else []), "postgres"]))

    return measure
