"""Random operations on a real cluster, checked against a model of what each host has acknowledged.

POLICY_SEEDS=1,2,3 runs other sequences.
"""

import json
import os
import shutil
import socket
from concurrent.futures import ThreadPoolExecutor, wait
from dataclasses import dataclass
from itertools import product
from pathlib import Path
from random import Random

import pytest

from support.hosts import Host
from support.policies import apply, rule
from support.program import wait_until
from system.policy.slow_load import slow_policy_load
from system.service.acting import Actor

pytestmark = [
    pytest.mark.slow,
    pytest.mark.starts_first,
    pytest.mark.not_in("owners", reason="counts the versions of the policy"),
]

TIERS, OUTSIDE_PORTS = "ab", range(1001, 1009)
NO_POLICY = (0, "")
#: Seconds for which a joining host cannot load a policy, as with a very large one.
LOAD_DELAY = 1.5


@dataclass(eq=False)
class Node:
    """The host may enforce no version older than `enforced`, and none older than `saved` after a power cut."""

    host: Host
    name: str
    actor: Actor | None = None
    tier: str = "a"
    joined: bool = False
    enforced: tuple[int, str] = NO_POLICY
    saved: tuple[int, str] = NO_POLICY

    @property
    def obstacle(self):
        """While this directory exists, every write of the policy fails, as on a full disk."""
        return Path(f"{self.host.run_dir}.policy.new")


class Model:
    def __init__(self, lab, actor_on, seed):
        *hosts, self.outside = self.lab = lab
        self.actor_on, self.random, self.isolated = actor_on, Random(seed), None
        self.nodes = [Node(host, f"h{host.number}") for host in hosts]
        self.pairs = list(product(TIERS, [*(node.name for node in self.nodes), *OUTSIDE_PORTS]))
        self.allowed = {NO_POLICY: set(self.pairs)}
        first = self.nodes[0]
        first.host.up("--node-interface", "eth0", "--node-name", first.name, "--timings", "local")
        first.joined = True
        for node in self.nodes:
            self.start_program(node)

    def start_program(self, node):
        node.actor = self.actor_on(node.host, node.name, ip=f"10.9.0.{node.host.number}", tags=[f"tier={node.tier}"])
        node.actor("greet(listen(80), 'hello')")

    def members(self):
        return [node for node in self.nodes if node.joined]

    def side_of(self, node):
        if node is self.isolated or not node.joined:
            return [node]
        return [other for other in self.members() if other is not self.isolated]

    def settle(self):
        """Wait until the hosts of each side see exactly each other, and agree on the policy."""

        def settled(node):
            rows = node.host.members("alive")
            names = {other.name for other in self.side_of(node)}
            return {row["name"] for row in rows} == names and len({row["policy"] for row in rows}) == 1

        wait_until(lambda: all(map(settled, self.members())), lambda: str([n.host.members() for n in self.nodes]))

    # Operations.

    def apply(self):
        node = self.random.choice([node for node in self.members() if not node.obstacle.exists()])
        allowed = {pair for pair in self.pairs if self.random.random() < 0.5}
        text = "default = 'deny'\n"
        for tier, target in filter(allowed.__contains__, self.pairs):
            text += rule(
                "allow", f"tag = 'tier={tier}'", f"{'port' if target in OUTSIDE_PORTS else 'name'} = {target!r}"
            )
        done = apply(node.host, text, "-o", "json", status=None)
        assert done.returncode in (0, 3), done
        result = json.loads(done.stdout)
        version = result["version"], result["id"]
        self.allowed[version] = allowed
        for other in self.members() if done.returncode == 0 else self.side_of(node):
            if other.name not in result["missing"]:
                other.enforced = other.saved = version
        return allowed

    def tag(self):
        node = self.random.choice(self.nodes)
        node.tier = TIERS.replace(node.tier, "")
        node.host.cli("tag", node.name, f"tier={node.tier}")

    def join(self):
        node = next(node for node in self.nodes if not node.joined)
        seed = self.random.choice([other for other in self.members() if other is not self.isolated])
        words = ["join", seed.host.token(), "--node-name", node.name, "--timings", "local"]
        node.joined, node.enforced = True, seed.enforced
        with ThreadPoolExecutor() as pool, slow_policy_load(node.host):
            join = pool.submit(node.host.cli, *words)
            if wait([join], LOAD_DELAY).done:
                self.check()
        join.result()

    def restart(self):
        self.cut_power([self.random.choice(self.members())])

    def restart_all(self):
        """A host that cannot write starts first, when no other can correct it."""
        self.cut_power(sorted(self.members(), key=lambda node: (not node.obstacle.exists(), self.random.random())))

    def cut_power(self, down):
        for node in down:
            node.host.kill()
            node.actor.close()
            node.actor, node.enforced = None, node.saved
            shutil.rmtree(node.host.run_dir)
        for node in down:
            node.host.up()
            self.start_program(node)
            self.check()

    def partition(self):
        if self.isolated:
            self.isolated = None
            self.lab.heal()
        else:
            self.isolated = self.random.choice(self.members())
            self.lab.split([self.isolated.host], [node.host for node in self.nodes if node is not self.isolated])

    def full_disk(self):
        if full := [node for node in self.nodes if node.obstacle.exists()]:
            full[0].obstacle.rmdir()
        else:
            self.random.choice(self.members()).obstacle.mkdir()

    # The invariant.

    def connections(self):
        """(client, the host of the other end or the client again, target) of each connection that succeeds."""
        for client in (node for node in self.nodes if node.actor):
            for port in OUTSIDE_PORTS:
                if client.actor.errno(f"call('{self.outside.ipv4}', {port}).close()") is None:
                    yield client, client, port
            for server in (node for node in self.side_of(client) if node.actor and node is not client):
                if client.actor(f"outcome_of(lambda: read_all(call('10.9.0.{server.host.number}', 80)))") == "hello":
                    yield client, server, server.name

    def check(self):
        for client, server, target in self.connections():
            for node in (client, server):
                possible = [pairs for version, pairs in self.allowed.items() if version >= node.enforced]
                assert any((client.tier, target) in pairs for pairs in possible), (
                    f"{client.name} reached {target}, which policy {node.enforced[1]} of {node.name} forbids"
                )


@pytest.mark.parametrize("seed", os.environ.get("POLICY_SEEDS", "1").split(","))
def test_no_connection_succeeds_that_an_acknowledged_policy_forbids(hosts, actor_on, request, seed):
    model = Model(hosts(4), actor_on, int(seed))
    for port in OUTSIDE_PORTS:
        listener = model.outside.namespace.call(lambda port=port: socket.create_server(("", port), backlog=1024))
        request.addfinalizer(listener.close)
    # Partitions and full disks toggle, so an even number of them ends with a healthy cluster.
    steps = ["apply", "restart", "tag", "partition apply", "full_disk apply restart_all"] * 2 + ["join"]
    model.random.shuffle(steps)
    for step in " ".join(["apply join", *steps]).split():
        print(step)
        getattr(model, step)()
        model.check()
        model.settle()

    # The control: a cluster that refuses everything must not pass.
    allowed = model.apply()
    expected = {(node, to) for node in model.nodes for tier, to in allowed if tier == node.tier and to != node.name}
    wait_until(lambda: {(client, to) for client, _, to in model.connections()} == expected, lambda: "allowed traffic")
