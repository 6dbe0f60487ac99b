"""The kernel generator's maps past lowered sizes."""

import pytest

from support.program import wait_until

pytestmark = pytest.mark.extended

#: A sitecustomize.py. The kernel hands out the entries of an LRU map to each processor in batches of 128.
SMALL_MAPS = """
from appswitch.features.kernel.layout import MAPS
for name, size in ("backends", 4), ("flows", 2), ("used_macs", 256), ("arrivals", 256):
    MAPS[name] = MAPS[name]._replace(max_entries=size)
"""


def test_connections_reach_their_own_servers_when_maps_are_full(hosts, kernel_on, tmp_path):
    (tmp_path / "sitecustomize.py").write_text(SMALL_MAPS)
    here, there = lab = hosts(2, env={"PYTHONPATH": str(tmp_path)})
    lab.up("--workers", "1")
    server, client = kernel_on(there, "shop"), kernel_on(here, "client")
    ports = list(range(80, 86))
    server(f"for port in {ports}: greet(listen(port), str(port))")
    here.wait_service("shop", count=len(ports))

    def has_made_enough_direct_connections():
        assert client(f"[int(hear('shop', port)) for port in {ports} * 30]") == ports * 30
        return here.counters()["kernel"] > 300

    wait_until(has_made_enough_direct_connections, here.describe)
    assert here.counters()["fallback"]
