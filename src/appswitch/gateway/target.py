"""Load balancing for a published port: chooses which instances an outside client tries, and in which order."""

from collections.abc import Sequence

from appswitch.gateway.context import Context
from appswitch.gateway.limits import PendingClients
from appswitch.model import states
from appswitch.model.address import is_v4, unpack
from appswitch.model.options import publication
from appswitch.model.options.publication import Publication
from appswitch.model.service import Service
from appswitch.model.telemetry.flow import Flow, refusal_reason
from appswitch.peer.balancer import Balancer
from appswitch.table.cluster import gateways


class Target:
    """The service behind one published port. Its instances (table rows) are cached by family: True means IPv4."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._publications: Sequence[Publication] = ()
        #: The publication of each published row, by its host, program and instance number.
        self._by_row: dict[tuple[str, int, int], Publication] = {}
        self._rows: dict[bool, list[Service]] = {}
        self._table_version = self._generation = -1
        self._served_families: set[bool] = set()
        self._balancer = Balancer(context.hosts, context.connections, prefer_local=False)
        self.pending = PendingClients()

    def set_publications(self, publications: Sequence[Publication]) -> None:
        """Set the programs' requests that hold this port, and invalidate the caches."""
        self._publications, self._table_version, self._generation = publications, -1, -1

    def is_served(self, *, v4: bool) -> bool:
        """Return whether any instance accepts new clients of this family."""
        # The generation is a change counter for this virtual IP, so changes of other services cause no reload.
        if self._generation != (generation := self._context.table.generation(self._publications[0].vip)):
            self._refresh()
            self._served_families = {
                family for family, rows in self._rows.items() if any(row.state in states.OPEN for row in rows)
            }
            self._generation = generation
        return v4 in self._served_families

    def instances(self, client: bytes) -> list[Service]:
        """Return the instances for the client's address family: the same list object until the table changes."""
        self._refresh()
        return self._rows[is_v4(client)]

    def _refresh(self) -> None:
        table = self._context.table
        if self._table_version != (version := table.version()):
            first, own_host = self._publications[0], self._context.hosts.node.host
            rows, _ = table.lookup(first.vip, first.port.inner, first.port.proto)
            self._match_publications(rows, own_host)
            publications = [*self._publications, *self._by_row.values()]
            self._rows = {v4: publication.instances(publications, rows, own_host, v4=v4) for v4 in (False, True)}
            self._table_version = version

    def _match_publications(self, rows: Sequence[Service], own_host: str) -> None:
        """Find the publication of each row, so that a port stays open while a listener passes to a new program.

        Rows and publications do not change together. A row may already name a program that `set_publications` has not
        reported, or still name one that has exited. Its publication counts if it is like one that holds the port.
        """
        by_program = {(each.host, each.program): each for each in self._publications}
        before, self._by_row = self._by_row, {}
        records = self._context.table.records
        for row in rows:
            key = (row.host, row.program, row.instance)
            if own := by_program.get((row.host or own_host, row.program)):
                self._by_row[key] = own
                continue
            for candidate in [before[key]] if key in before else gateways.publications_of(records, row, own_host):
                if any(map(candidate.is_like, self._publications)):
                    self._by_row[key] = candidate

    def _flow(self, client: bytes) -> Flow:
        """Return the flow record of a client that has no instance."""
        first = self._publications[0]
        name = next(iter(self._context.table.names_of(first.vip) or ()), None)
        return Flow(unpack(client), None, name, unpack(first.vip), first.port.inner, first.port.proto)

    def order(self, client: bytes) -> list[Service]:
        """Return the instances that the client may use, in the order to try. Record a refusal if there is none."""
        context = self._context
        instances = self.instances(client)
        rows = [row for row in instances if row.state in states.OPEN]
        if not rows:
            context.counters.add("gateway_refused")
            context.outcomes.add(self._flow(client).refused(refusal_reason(instances)))
            return []
        rows = context.outcomes.admit_outsider(client, rows, context.rule_prefix)
        if not rows:
            return []
        ordered = self._balancer.order_for(rows, client)
        self._balancer.count(ordered)
        return list(ordered)
