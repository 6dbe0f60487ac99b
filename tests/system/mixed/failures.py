"""The operations that disturb a switch or its network. Some begin an outage, which lasts until `Recover`."""

from dataclasses import dataclass
from functools import partial

from system.mixed.cluster import Cluster
from system.mixed.model import GATEWAYS, Connection, Model, Outage
from system.mixed.operation import Operation

ROLES = ("keeper", "supervisor", "worker", "relay", "router", "gateway")


@dataclass
class Failure(Operation):
    host: str

    def is_possible(self, model: Model) -> bool:
        return model.outage is None


@dataclass
class ProcessFailure(Failure):
    role: str

    def is_possible(self, model: Model) -> bool:
        return super().is_possible(model) and (self.role != "gateway" or self.host in GATEWAYS)


@dataclass
class Crash(ProcessFailure):
    def perform(self, cluster: Cluster, model: Model) -> None:
        for pid in cluster.pids_of(self.host, self.role):
            cluster.kill(self.host, pid)

    def apply(self, model: Model) -> None:
        if self.role == "gateway":
            model.forget_tcp(partial(model.is_copied_on, self.host))


@dataclass
class Upgrade(Failure):
    def perform(self, cluster: Cluster, model: Model) -> None:
        cluster.command(self.host, "up", "--upgrade")

    def apply(self, model: Model) -> None:
        """An upgrade changes nothing."""


@dataclass
class ChangeAddress(Failure):
    def perform(self, cluster: Cluster, model: Model) -> None:
        cluster.change_address(self.host)

    def apply(self, model: Model) -> None:
        def uses_address(connection: Connection) -> bool:
            hosts = model.hosts_of(connection)
            is_between_hosts = self.host in hosts and len(hosts) > 1
            return connection.exit_host == self.host or (is_between_hosts and not model.is_secure)

        model.forget(lambda connection: connection.probe.entrance == self.host)
        model.forget_tcp(uses_address)
        if not model.is_secure:
            model.has_half_open_connections = True


@dataclass
class Down(Failure):
    def perform(self, cluster: Cluster, model: Model) -> None:
        cluster.check_log(self.host)  # `down` removes it
        cluster.command(self.host, "down", "--force")
        cluster.outage.callback(cluster.command, self.host, "up")

    def apply(self, model: Model) -> None:
        model.outage = Outage("down", self.host)
        model.faults[self.host].clear()
        model.forget_tcp(partial(model.is_copied_on, self.host))


@dataclass
class Isolate(Failure):
    """Partitions a host from the other two, but not from the outside."""

    def perform(self, cluster: Cluster, model: Model) -> None:
        others = [host for name, host in cluster.hosts.items() if name != self.host]
        cluster.network.split([cluster.hosts[self.host]], others)
        cluster.outage.callback(cluster.network.heal)

    def apply(self, model: Model) -> None:
        model.outage = Outage("isolated", self.host)


@dataclass
class ExhaustDescriptors(ProcessFailure):
    spare: int = 0

    def perform(self, cluster: Cluster, model: Model) -> None:
        cluster.exhaust_descriptors(self.host, self.role, self.spare)

    def apply(self, model: Model) -> None:
        model.outage = Outage("exhausted", self.host)


@dataclass
class Recover(Operation):
    def is_possible(self, model: Model) -> bool:
        return model.outage is not None

    def perform(self, cluster: Cluster, model: Model) -> None:
        cluster.changed.add(model.outage.host)
        cluster.outage.close()

    def apply(self, model: Model) -> None:
        model.outage = None
