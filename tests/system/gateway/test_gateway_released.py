"""Egress between today's version and the previous release, in both roles."""

import pytest

from support import modes, released
from support.program import wait_until
from system.gateway.edge import GATEWAY, OUTSIDE4, SERVE, Edge

pytestmark = pytest.mark.extended


@pytest.mark.parametrize("old", ["g1", "a"], ids=["old-gateway", "old-client"])
def test_egress_with_a_released_host(appswitch_command, public, actor_on, old):
    if modes.MYSELF.uid != 0:
        pytest.skip("network namespaces for hosts need root")
    edge = Edge(appswitch_command)
    actors = []
    try:
        host = getattr(edge, old)
        released.use(host, released.Versions(appswitch_command, public).released)
        edge.begin(g1=GATEWAY, a=("--egress", "gateway"))
        actors.append(client := actor_on(edge.a))
        client(SERVE + f"FAR = {OUTSIDE4!r}")
        client("def ended(s, code): return events(s) and pending_error(s) or 0 if code == 'EINPROGRESS' else code")
        probe = "[hear(FAR, 7), outcome(FAR, 8), ended(*begin_call(FAR, 7)), ended(*begin_call(FAR, 8))]"
        with edge.server(OUTSIDE4, 7):
            assert client(probe) == ["10.78.0.1", "ECONNREFUSED", 0, "ECONNREFUSED"]
            host.cli("drain", "--host", ".")
            released.use(host, appswitch_command)
            host.cli("up", "--upgrade")
            wait_until(lambda: [row["name"] for row in edge.a.members() if row["drained"]] == [old], host.describe)
            edge.a.cli("undrain", "--host", old)
            wait_until(lambda: not any(row["drained"] for row in edge.a.members()), host.describe)
            assert client(probe) == ["10.78.0.1", "ECONNREFUSED", 0, "ECONNREFUSED"]
            assert client("begin_call(FAR, 7)[1]") == "EINPROGRESS"
    finally:
        for actor in actors:
            actor.close()
        edge.close()
