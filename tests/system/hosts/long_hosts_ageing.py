"""Ages a cluster by a month: no reply is wrong, and the memory and descriptors of every process level off.

`make check WHAT=soak PYTEST_ARGS="-k ageing"` runs this file. `--exchanges N` scales it,
and `--release` ages the previous release.
With fewer exchanges, down to 50,000, the relay's largest tables shrink in proportion, so that they still fill.
"""

import math
import struct
from collections import Counter, defaultdict
from pathlib import Path

import pytest

from appswitch.trap.program import MAX_FDINFO_FILES
from support import bounds
from support.constants import environment_with
from support.hosts import PATIENCE
from support.needs import compile_c
from support.program import DEADLINE, wait_until
from support.released import Versions, use
from system.service.loads import footprint, roles

SOURCES = Path(__file__).with_name("src")
ROUNDS = 20
ROUNDS_PER_PARTITION = 5
SECONDS_PER_ROUND = 30 * 86400 // ROUNDS  # more than the day after which gossip forgets a failed host
EXCHANGES_PER_PROGRAM = 100
FULL_EXCHANGES = 500_000
#: The share of each limit that a full run uses. Short programs would fill the rest of two tables only after the last
#: round: each leaves a released port, and a conversation that lasts until all those of its host are swept.
SCALED_LIMITS = {
    "relay.udp.source_ports.MAX_RELEASES": 0.4,
    "relay.udp.conntrack.MAX_FLOWS_PER_POOL": 1,
    "relay.other_hosts.remote_conversations._MAX_FLOWS_PER_HOST": 0.55,
}
ROUND_TIMEOUT = 1200.0
#: How much a process may grow from the third quarter of the rounds to the last.
MAX_GROWTH = {"KiB": 1024, "descriptors": 4}
#: The relay's tables are so large that resizing one takes more. This is 17 bytes for each exchange of that quarter.
MAX_RELAY_GROWTH = MAX_GROWTH | {"KiB": 2048}


class Clock:
    """Moves the clocks of all processes that have its `environment`."""

    def __init__(self, folder):
        self._file, library = folder / "offset", str(folder / "moving_clock.so")
        self._file.write_bytes(bytes(8))
        self._offset = 0
        compile_c(str(SOURCES / "moving_clock.c"), library, "-shared", "-fPIC", f'-DOFFSET_FILE="{self._file}"')
        self.environment = {"LD_PRELOAD": library}

    def advance(self, seconds):
        self._offset += seconds
        with self._file.open("r+b") as file:
            file.write(struct.pack("q", self._offset))


class Workload:
    """The first host has the server. The others have clients of one name, which therefore share its source ports."""

    def __init__(self, lab, start_actor, python, clock, exchanges):
        self._lab, self._python, self._clock = lab, python, clock
        server, *self._clients = [start_actor(host, "client" if host.number > 1 else "shop") for host in lab]
        self._exchanges = math.ceil(exchanges / ROUNDS / len(self._clients))
        self._programs = math.ceil(exchanges / ROUNDS / EXCHANGES_PER_PROGRAM)
        self.totals = Counter()
        for actor in (server, *self._clients):
            actor((SOURCES / "exchanges.py").read_text())
        server("serve()")
        lab.await_same_tables(lambda rows: len(rows) == 2)
        self._ports = {}
        for client in self._clients:
            client(f"shop = gethostbyname('shop'); kept = [open_client(shop, 'udp', {DEADLINE}) for _ in range(100)]")
            self._ports[client] = client("visible_ports(kept)")
            # This fills the worker's cache of descriptors, which would otherwise grow with each partition.
            client(f"visible_ports([open_client(shop, 'tcp', {DEADLINE}) for _ in range({MAX_FDINFO_FILES})])")

    def run_round(self):
        self._run_without_errors(self._clients)
        self._clock.advance(SECONDS_PER_ROUND)

    def run_round_with_partition(self):
        """Cut off two hosts in the middle of their requests. They finish their share when the partition has healed."""
        hosts = list(self._lab)
        near, *far = self._clients
        for client in far:
            client.begin(f"exchange(shop, {self._exchanges}, timeout=5)")
        self._lab.split(hosts[:2], hosts[2:])
        for half in (hosts[:2], hosts[2:]):
            self._lab.await_members(half)
        self._run_without_errors([near])
        wait_until(lambda: all(len(host.members("failed")) == 2 for host in hosts), hosts[0].describe, PATIENCE)
        self._clock.advance(SECONDS_PER_ROUND)
        wait_until(lambda: all(len(host.members()) == 2 for host in hosts), hosts[0].describe, PATIENCE)
        self._lab.heal()
        self._lab.await_members()
        self._lab.await_same_tables(lambda rows: len(rows) == 2)
        for client in far:
            self.totals.update(client.end(ROUND_TIMEOUT))
            self._ports[client] = client("visible_ports(kept)")  # a failed host's conversations have ended
        self.totals["partitions"] += 1

    def _run_without_errors(self, clients):
        for client in clients:
            client.begin(f"exchange(shop, {self._exchanges}, timeout={DEADLINE})")
        self._run_programs()
        results = [client.end(ROUND_TIMEOUT) for client in clients]
        for client, outcomes in zip(clients, results, strict=True):
            assert outcomes == {"udp": self._exchanges, "tcp": self._exchanges}
            assert client("visible_ports(kept)") == self._ports[client], "an idle socket has lost its conversation"
            self.totals.update(outcomes)

    def _run_programs(self):
        """Run short programs on the first two hosts: with a new name, with a shared name, and without one."""
        first = self.totals["programs"]
        self.totals["programs"] += self._programs

        def run_share(host):
            for number in range(first + host.number - 1, first + self._programs, 2):
                name = (f"job-{number}", "job", None)[number % 3]
                host.check([self._python, "-S", SOURCES / "short_job.py", "shop", str(number)], name=name, status=0)
                host.programs.pop().stop()

        self._lab.at_once(run_share, list(self._lab)[:2])


def write_customization(folder, exchanges):
    """Write the switches' sitecustomize.py, which makes all tables fill in the first half of the run."""
    scale = min(1, exchanges / FULL_EXCHANGES)
    limits = {name: int(bounds.value_of(name) * share * scale) for name, share in SCALED_LIMITS.items()}
    environment_with(folder, limits)
    file = folder / "sitecustomize.py"
    file.write_text((SOURCES / "small_caches.py").read_text() + file.read_text())


def growth(samples):
    """Return by how much the last quarter of the samples exceeds the one before it, at its lowest and at its highest.

    Tables fill and empty, so one of the two may rise by chance. A leak raises both.
    """
    quarter = len(samples) // 4
    before, last = samples[-2 * quarter : -quarter], samples[-quarter:]
    return min(min(last) - min(before), max(last) - max(before))


@pytest.mark.timeout(0)
def test_ageing(hosts, actor_on, python, tmp_path, pytestconfig, appswitch_command, public):
    first, *others = lab = hosts(4)
    if pytestconfig.getoption("--release"):
        versions = Versions(appswitch_command, public)
        versions.build_native()
        for host in lab:
            use(host, versions.released)
    else:
        write_customization(tmp_path, pytestconfig.getoption("--exchanges"))
    clock = Clock(tmp_path)
    environment = clock.environment | {"PYTHONPATH": str(tmp_path)}
    first.up("--node-interface", "eth0", "--workers", "1", env=environment)
    for host in others:
        host.up("--join", first.token(), "--workers", "1", env=environment)
    lab.await_members()
    workload = Workload(lab, actor_on, python, clock, pytestconfig.getoption("--exchanges"))
    processes = {host: roles(host) for host in lab}
    samples = defaultdict(list)
    try:
        for number in range(1, ROUNDS + 1):
            if number % ROUNDS_PER_PARTITION:
                workload.run_round()
            else:
                workload.run_round_with_partition()
            print(f"round {number} of {ROUNDS}: {dict(workload.totals)}", flush=True)
            for host in lab:
                assert roles(host) == processes[host], "a process was replaced, which would hide its growth"
                for role, pid in processes[host].items():
                    for unit, value in zip(MAX_GROWTH, footprint(pid), strict=True):
                        samples[unit, role, host.number].append(value)
    finally:
        for (unit, role, number), values in sorted(samples.items()):
            print(f"{unit}, {role} of host {number}:", *values)

    for host in lab:
        status = host.ask("status")
        assert status["uptime_s"] >= ROUNDS * SECONDS_PER_ROUND
        assert (status["problems"], status["counters"]["faults"], status["counters"]["udp_evicted"]) == ([], 0, 0)
    for (unit, role, number), values in samples.items():
        allowed = MAX_RELAY_GROWTH if role == "relay" else MAX_GROWTH
        assert growth(values) <= allowed[unit], f"the {role} of host {number} keeps growing ({unit})"
