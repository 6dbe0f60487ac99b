"""Finds a gateway's real port."""

from contextlib import closing

from appswitch.table.cluster import gateways
from appswitch.table.store import Table


def real_port(host):
    with closing(Table(str(host.run_dir / "table"), readonly=True)) as table:
        return gateways.gateways(table.records, "")[0].connections
