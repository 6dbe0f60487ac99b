"""Random operations and faults on a real secure cluster, checked against a model.

Every program's name and all its data contain a marker, which the bridge must never carry. Each round draws some steps,
checks the cluster with the faults in place, ends them, and checks it again.
"""

import os
import re
import shutil
import signal
import socket
import time
from dataclasses import dataclass, field
from itertools import permutations
from pathlib import Path
from random import Random
from typing import NamedTuple

from support.hosts import PATIENCE, Host
from support.needs import need
from support.program import wait_until
from system.secure import using
from system.secure.outside import WILDCARD, outside_on
from system.secure.tunnels import inner
from system.secure.using import MARKER, TUNNEL_PORT
from system.service.acting import Actor

TRAFFIC = (Path(__file__).with_name("src") / "traffic.py").read_text()
#: Seconds without progress after which a transfer has failed. Through a tunnel that is up, it may just be slow.
TIMEOUT_IF_DOWN, TIMEOUT_IF_UP = 2, 15
#: A host keeps the last three bits of its address when it moves, so that the firewalls follow it.
_STRIDE, _FROM_HOST = 8, "iifname eth0 ip saddr & 255.255.255.7 == 10.77.0.{number}"
_INSIDE = 'iifname "appswitch*" ip saddr {inner}'
_DROP, _REJECT = ("drop",), ("drop", "reject")


class FaultKind(NamedTuple):
    rule: str
    verdicts: tuple[str, ...]
    stops_data: bool = False
    stops_tls: bool = False


PARTITION = "partition"
KINDS = {
    PARTITION: FaultKind(_FROM_HOST, _DROP, stops_data=True, stops_tls=True),
    "udp": FaultKind(f"{_FROM_HOST} udp dport {TUNNEL_PORT}", _REJECT, stops_data=True),
    "tcp": FaultKind(f"{_FROM_HOST} tcp dport {TUNNEL_PORT}", (*_REJECT, "reject with tcp reset"), stops_tls=True),
    "inside": FaultKind(_INSIDE, _REJECT, stops_data=True),
    "tcp inside": FaultKind(f"{_INSIDE} ip protocol tcp", (*_REJECT, "reject with tcp reset"), stops_data=True),
    "udp inside": FaultKind(f"{_INSIDE} ip protocol udp", _REJECT),
    "narrow path": FaultKind(f"{_FROM_HOST} udp length > 1100", _DROP),
    "black hole": FaultKind(f"{_FROM_HOST} udp length > 500", _DROP, stops_data=True),
}


class Service(NamedTuple):
    name: str
    address: str


@dataclass(eq=False)
class Node:
    host: Host
    generator: str
    is_member: bool = False
    is_up: bool = False
    #: Its server's name and address, for as long as they must not lead outside.
    service: Service | None = None
    #: The services that its switch has listed, and to which its client therefore sends.
    known: set[Service] = field(default_factory=set)
    client: Actor | None = None
    server: Actor | None = None
    inner: str = ""

    def __repr__(self):
        return using.name_of(self.host)


class Fault(NamedTuple):
    """A firewall rule on the host `at`, for packets from `source`."""

    at: Node
    source: Node
    kind: str
    verdict: str = "drop"


class ClusterModel:
    def __init__(self, lab, start_actor, packets, seed, generators):
        *hosts, self.outside = self.lab = lab
        self.start_actor, self.packets, self.random = start_actor, packets, Random(seed)
        self.nodes = [Node(host, generators[(seed + host.number) % len(generators)]) for host in hosts]
        self.admin, self.faults, self.services_made = self.nodes[0], [], 0
        #: Whether a fault may have kept a host from learning of a new member, address or key.
        self.is_stale = False
        #: The names of the services of removed hosts, which must not stay reserved.
        self.freed = set()
        self.options = "--resolver", self.outside.address, "--timings", self.random.choice(["local", "lan"])
        self.steps, self.began = [], time.monotonic()

    def note(self, text):
        self.steps.append(f"{time.monotonic() - self.began:5.0f} s  {text}")
        print(self.steps[-1], flush=True)

    @property
    def members(self):
        return [node for node in self.nodes if node.is_member]

    @property
    def running(self):
        return [node for node in self.nodes if node.is_up]

    @property
    def is_calm(self):
        return not self.faults and all(node.is_up for node in self.members)

    def stops_data(self, one, other):
        between = (fault for fault in self.faults if {fault.at, fault.source} == {one, other})
        return not (one.is_up and other.is_up) or any(KINDS[fault.kind].stops_data for fault in between)

    def is_away(self, node):
        """Return whether the admin cannot connect to a host's TLS port."""
        towards = (fault for fault in self.faults if (fault.at, fault.source) == (node, self.admin))
        return not node.is_up or any(KINDS[fault.kind].stops_tls for fault in towards)

    # Programs

    def start_client(self, node):
        node.client = self.start_actor(node.host, options=["--generator", node.generator])
        node.client(TRAFFIC)
        node.client(f"start_streams({[target for service in node.known for target in service]}, {MARKER!r})")

    def start_programs(self, node):
        node.is_up = True
        self.start_client(node)
        if node.service:
            (name, address), options = node.service, ["--generator", node.generator]
            node.server = using.server(self.start_actor, node.host, name, ip=address, options=options)

    def end_programs(self, node):
        for actor in filter(None, (node.client, node.server)):
            actor.close()
        node.client, node.server, node.is_up = None, None, False

    def learn(self):
        """Start the traffic to each service that a host now lists, as running or as reserved."""
        for node in self.running:
            if unknown := {other.service for other in self.nodes if other is not node} - node.known - {None}:
                rows = [*node.host.services(), *node.host.ask("reservations")["reservations"]]
                for service in (each for each in unknown if any(row["name"] == each.name for row in rows)):
                    node.client(f"start_streams({[*service]}, {MARKER!r})")
                    node.known.add(service)

    def retire_service(self, owner):
        """End the traffic to a service whose name and address are about to be free."""
        for node in self.nodes:
            if owner.service in node.known and node.is_up:
                node.client(f"stop_streams({[*owner.service]})")
            node.known.discard(owner.service)
        owner.service = None

    # Operations

    def create(self):
        for node in self.nodes:
            node.host.namespace.ip(f"route add default via {self.outside.address}")
        self.note(f"{self.admin} creates a cluster with {' '.join(self.options)}")
        self.note(f"the generators are {[node.generator for node in self.nodes]}")
        using.found(self.admin.host, *self.options)
        self.admit(self.admin)
        for code in (f"gethostbyname('{MARKER}-0')", f"call('{WILDCARD}', 80).send(b'{MARKER}')"):
            self.admin.client(code)
            wait_until(lambda: using.has_marker(self.packets()), lambda code=code: f"{code} to show on the bridge")
        for node in self.nodes[1:]:
            self.join(node)
        self.packets()  # the rest of the connection above
        self.check()

    def admit(self, node):
        self.services_made += 1
        node.service = Service(f"{MARKER}-{self.services_made}", f"10.1.0.{self.services_made}")
        node.is_member, node.inner = True, inner(node.host)
        self.start_programs(node)

    def as_admin(self, *words):
        if not self.admin.is_up:
            self.power_on(self.admin)
        self.is_stale |= not self.is_calm
        done = self.admin.host.control(*words)
        assert done.returncode in (0, 3), f"{words}: {done.stderr}"
        return done

    def join(self, node=None, *token_options):
        node = node or self.spare()
        self.note(f"{node} joins {' '.join(token_options)}")
        if node.inner:
            self.retire_service(node)
            self.end_programs(node)
            node.known.clear()
            node.host.cli("leave", "--force")
        self.set_faults([fault for fault in self.faults if node not in (fault.at, fault.source)])
        token = self.as_admin("token", *token_options).stdout.strip()
        self.learn()
        using.join(node.host, token, *self.options)
        node.known = {*self.admin.known, self.admin.service}  # from its first program on
        self.admit(node)

    def spare(self):
        if len(self.members) == len(self.nodes):
            self.remove()
        return self.random.choice([node for node in self.nodes if not node.is_member])

    def other_member(self):
        if len(self.members) == 1:
            self.join()
        return self.random.choice([node for node in self.members if node is not self.admin])

    def remove(self):
        """Remove a host. Its programs keep running, and its client keeps sending."""
        node = self.other_member()
        self.note(f"{node} is removed")
        self.freed.add(node.service.name)
        self.retire_service(node)
        self.as_admin("members", "remove", str(node))
        node.is_member = False

    def rotate(self):
        away = {str(node) for node in self.members if node is not self.admin and self.is_away(node)}
        force = ["--force"] if away or self.is_stale else []
        self.note(f"{self.admin} rotates {force}")
        named = set(re.findall(r"(h\d) was away", self.as_admin("trust", "rotate", *force).stderr))
        assert named >= away if force else not named, f"{away} were away, but the command names {named}"
        for node in self.members:
            if str(node) in named:
                self.note(f"{node} is left out")
                node.is_member = False

    def hand_over(self):
        """Make another host the only admin."""
        self.heal()
        previous, self.admin = self.admin, self.other_member()
        self.note(f"{self.admin} becomes the admin")
        previous.host.cli("trust", "export", path := str(previous.host.base / f"{len(self.steps)}.pem"))
        self.admin.host.cli("trust", "import", path)
        self.rotate()

    def expire(self):
        """Let an ephemeral host join and fail, perhaps after a rotation, until it is removed. Its name stays."""
        self.heal()
        while len(self.members) < 3:  # with it, so that the admin is in contact with another host
            self.join()
        node = self.spare()
        self.join(node, "--ephemeral", "--absence", "15s")
        self.check()
        if self.random.random() < 0.5:
            self.rotate()
        self.power_off(node)
        node.is_member = False
        self.check()

    def move(self):
        """Change a host's address. The admin's changes only while all hosts can learn of it."""
        node = self.random.choice(self.nodes)
        if node is self.admin:
            self.heal()
        host, self.is_stale = node.host, self.is_stale or not self.is_calm
        old, host.addresses[0] = host.address, f"10.77.0.{(int(host.address.split('.')[3]) + _STRIDE) % 248}"
        self.note(f"{node} moves to {host.address}")
        host.namespace.ip(f"address delete {old}/24 dev eth0")
        host.namespace.ip(f"address add {host.address}/24 dev eth0")
        host.namespace.ip(f"route replace default via {self.outside.address}")
        if node is self.admin:
            self.check()

    def tune(self):
        node = self.random.choice([node for node in self.members if node.is_up] or [self.admin])
        options = self.random.choice([("--tunnel-mtu", "1000"), ("--tunnel-mtu", "auto"), ("--upgrade",)])
        options += ("--tunnel-ports", self.random.choice(["own", "all"]))
        if node.is_up:
            self.note(f"{node} runs up {' '.join(options)}")
            node.host.up(*options)

    # Faults

    def set_faults(self, faults):
        changed, self.faults = {fault.at for fault in {*faults} ^ {*self.faults}}, faults
        for node in changed:
            rules = [
                f"{KINDS[kind].rule.format(number=source.host.number, inner=source.inner)} {verdict}"
                for at, source, kind, verdict in faults
                if at is node
            ]
            lines = ["table ip lab", "delete table ip lab", "table ip lab {", "chain arrivals {"]
            lines += ["type filter hook input priority filter;", *rules, "}", "}"]
            node.host.namespace.do(need("nft"), "-f", "-", text="\n".join(lines))

    def partition(self):
        side = self.random.sample(self.nodes, self.random.randint(1, len(self.nodes) // 2))
        self.note(f"{side} are cut off")
        pairs = [(one, other) for one, other in permutations(self.nodes, 2) if (one in side) != (other in side)]
        self.set_faults([*self.faults, *(Fault(*pair, PARTITION) for pair in pairs)])

    def firewall(self):
        at, kind = self.random.choice(self.members), self.random.choice([*KINDS][1:])
        verdict, sources = self.random.choice(KINDS[kind].verdicts), [node for node in self.nodes if node is not at]
        sources = self.random.choice([sources, [self.random.choice(sources)]])
        self.note(f"{at} has a firewall for {sources}: {kind}, {verdict}")
        self.set_faults([*self.faults, *(Fault(at, source, kind, verdict) for source in sources)])

    def power_off(self, node):
        self.note(f"{node} loses power")
        using.power_off(node.host)
        self.end_programs(node)
        shutil.rmtree(node.host.run_dir)

    def power_on(self, node):
        self.note(f"{node} starts")
        node.host.up()
        self.start_programs(node)

    def fail(self):
        if candidates := [node for node in self.members if node.is_up]:
            self.power_off(self.random.choice(candidates))

    def reboot(self):
        if (node := self.random.choice(self.members)).is_up:
            self.power_off(node)
        self.power_on(node)

    def restart(self):
        """Take a switch down and up again while its programs keep running."""
        if (node := self.random.choice(self.members)).is_up:
            self.note(f"{node} restarts its switch")
            node.host.cli("down", "--force")
            node.host.up()

    def crash(self):
        node, role = self.random.choice(self.members), self.random.choice(["router", "relay", "wireguard"])
        if node.is_up:
            self.note(f"{node} loses its {role}")
            if role == "wireguard":
                using.kill_wireguard(node.host)
            else:
                os.kill(using.pid_of(node.host, role), signal.SIGKILL)
            self.check()

    def heal(self):
        self.note("all faults end")
        self.set_faults([])
        for node in self.members:
            if not node.is_up:
                self.power_on(node)
        self.is_stale = False
        self.check()

    # Invariants

    def check_bridge(self):
        packets = self.packets()
        leaked = [packet for packet in packets if MARKER.encode() in packet] or using.in_the_clear(packets)
        assert not leaked, "in the clear: " + "\n".join(
            f"{socket.inet_ntoa(packet[12:16])} > {socket.inet_ntoa(packet[16:20])} {packet[20:120]}"
            for packet in leaked[:5]
        )

    def tunnels(self):
        """Return the `tunnel` field of `members` for each pair of a running host and another one."""
        rows = {(node, row["name"]): row["tunnel"] for node in self.running for row in node.host.members()}
        return {(one, other): rows.get((one, str(other))) or {} for one, other in permutations(self.nodes, 2)}

    def transfers(self, tunnels):
        """Return the pairs of hosts between which 100 kB pass."""
        owners = {node.service.name: node for node in self.nodes if node.service}
        for node in self.running:
            states = {name: tunnels[node, owners[name]].get("state") for name, _ in node.known}
            timeouts = {name: TIMEOUT_IF_UP if state == "up" else TIMEOUT_IF_DOWN for name, state in states.items()}
            node.client.begin(f"transfer_all({timeouts}, {MARKER!r})")
        return {(node, owners[name]) for node in self.running for name in node.client.end()}

    def differences(self):
        """Yield each way in which the cluster differs from the model."""
        self.learn()
        before = self.tunnels()
        passing, after = self.transfers(before), self.tunnels()
        for pair in permutations(self.nodes, 2):
            one, other = pair
            passes, shown = pair in passing, {each[pair].get("state") == "up" for each in (before, after)}
            seen = f"{one} to {other}: 100 kB {'pass' if passes else 'do not pass'}, and the tunnel is {after[pair]}"
            if not (one.is_member and other.is_member):
                if self.is_calm and (passes or True in shown):
                    yield f"{seen}, but one of them is no member"
            elif shown != {passes}:
                yield seen
            elif passes == self.stops_data(*pair) and (passes or not self.is_stale):
                yield f"{seen}, but the faults imply the opposite"
        names = sorted(map(str, self.members))
        for node in self.members if self.is_calm else [self.admin] * self.admin.is_up:
            lists = [[row["name"] for row in node.host.ask("trust-status")["hosts"] if row["state"] == "enrolled"]]
            lists += [[row["name"] for row in node.host.members("alive")]] * self.is_calm
            yield from (f"{node} has the members {each}, not {names}" for each in lists if sorted(each) != names)
            reserved = {row["name"] for row in node.host.ask("reservations")["reservations"]}
            yield from (f"{node} still reserves {name}" for name in reserved & self.freed)

    def check(self):
        found = []

        def agrees():
            found[:] = self.differences()
            self.check_bridge()
            return not found

        wait_until(agrees, lambda: "\n".join(["the cluster to agree with the model:", *found]), 4 * PATIENCE)
        self.note("checked")

    def play(self, steps):
        """Do the steps in a random order. Check the cluster with the faults that remain, and then without any."""
        for step in self.random.sample(steps, len(steps)):
            getattr(self, step)()
            self.learn()
            self.check_bridge()
        self.check()
        self.heal()


def run(hosts, start_actor, seed, count, rounds, generators=("seccomp",)):
    """Run the model on `count` hosts. Each of the `rounds` is a list of the names of its steps."""
    using.need_wireguard()
    lab = hosts(count + 1)
    with outside_on(lab[-1]), lab.capture() as packets:
        model = ClusterModel(lab, start_actor, packets, seed, generators)
        try:
            model.create()
            for steps in rounds:
                model.play(steps)
        except BaseException as error:
            print(*(node.host.describe() for node in model.nodes), sep="\n")
            error.add_note("\n".join([f"seed {seed}, after these steps:", *model.steps]))
            raise
        finally:
            for node in model.nodes:  # the clients first, because a name is free once its server has ended
                if node.client:
                    node.client.close()
