"""Hosts with real tables, whose mirrors exchange rows in the test's own process."""

import dataclasses

import pytest

from appswitch.cluster.mirror import Mirror
from appswitch.model.address import pack
from appswitch.model.service import Service
from appswitch.table.store import Table

VIP, CLIENT = pack("100.64.1.1"), pack("169.254.3.4")


def row(instance=1, **changes):
    made = Service(
        VIP, 80, instance, 1, "web", (("group", "1"),), bytes(16), True, f"l/{instance}", ("10.0.0.1", 5), "random",
        "auto", 1.0, 0, instance, epoch=b"12345678",
    )  # fmt: skip
    return dataclasses.replace(made, **changes)


class Host:
    def __init__(self, path, name):
        self.name, self.refused, self.rings = name, 0, []
        self.table = Table(str(path / name / "table"))
        self.start(1)

    def start(self, chance):
        self.mirror = Mirror(self.table, self.name, chance, self.refuse, self.rings.append)
        self.mirror.publish_all()

    def refuse(self):
        self.refused += 1

    def write(self):
        while self.mirror.write():
            pass

    def hear(self, broadcasts):
        for broadcast in broadcasts:
            self.mirror.on_broadcast(broadcast)
        self.write()

    def sync(self, other):
        ours, theirs = self.mirror.replica.states(), other.mirror.replica.states()
        self.mirror.merge(theirs)
        other.mirror.merge(ours)
        self.write()
        other.write()

    def remote(self):
        return sorted((r.host, r.instance) for r in self.table.all_services() if r.remote)


@pytest.fixture
def hosts(tmp_path):
    made = []
    for name in ("a", "b"):
        (tmp_path / name).mkdir()
        made.append(Host(tmp_path, name))
    a, b = made
    a.mirror.alive("b")
    b.mirror.alive("a")
    a.sync(b)
    yield a, b
    for host in made:
        host.table.close()
