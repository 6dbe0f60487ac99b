"""Host b uses only those rows of host a that the owners grant to it."""

import asyncio
from types import SimpleNamespace

import pytest

from appswitch.cluster import policy_heads
from appswitch.cluster.router.policy_gate import PolicyGate
from appswitch.gateway.egress_policy import EgressPolicy
from appswitch.model.address import pack
from appswitch.model.cluster.gateway import Gateway
from appswitch.model.containers.container import Attachment
from appswitch.model.containers.engine_namespace import EngineNamespace
from appswitch.model.identity import Claim
from appswitch.model.policy.party import Party
from appswitch.model.virtual_ip import DEFAULT_RANGE
from appswitch.table.cluster import gateways
from appswitch.table.policy import USERS
from support.policies import enforce, owner
from support.program import wait_until
from unit.cluster.mirrors import VIP, hosts, row

pytestmark = pytest.mark.security

__all__ = ["hosts"]
BOX = pack("100.64.1.2")


def usable(host):
    host.write()
    table = host.table
    found = {
        "service": table.lookup(VIP, 80)[0],
        "name": table.vip_of("web"),
        "hostname": table.vip_of("www"),
        "publication": list(gateways.publications(table.records, "b")),
        "gateway": gateways.gateways(table.records, "b"),
        "sandbox": table.engine_namespaces.with_alias("short"),
    }
    return {what for what, value in found.items() if value}


@pytest.fixture
def filled(hosts):
    a, b = hosts
    a.table.put_service(row(uid=33))
    a.table.set_claims(VIP, [Claim("web", VIP, 33), Claim("www", VIP, 33)])
    a.table.records.put(gateways.PUBLICATION, "1", ["web", VIP, 33, ["gateways"], [[80, 80, 6, 1]]])
    gateways.put_gateway(a.table.records, Gateway("a", True, []))
    places = (Attachment("10.244.0.5", 24, routed=True), Attachment("172.17.0.2", 16))
    a.table.engine_namespaces.put(1, EngineNamespace(1, "box", BOX, (("app", "x"),), places, aliases=("short",)))
    b.hear(a.mirror.publish_all())
    assert len(usable(b)) == 6
    return a, b


@pytest.mark.parametrize(
    ("claim", "lost"),
    [
        ("name = 'web'", {"service", "name", "publication"}),
        ("name = 'www'", {"hostname"}),
        ("ip = '100.64.1.1'", {"service", "name", "hostname", "publication"}),
        ("tag = 'group=1'", {"service"}),
        ("gateway = true", {"gateway"}),
        ("name = 'box'", {"sandbox"}),
        ("name = 'short'", {"sandbox"}),
        ("tag = 'app=*'", {"sandbox"}),
        ("ip = '10.244.0.0/16'", {"sandbox"}),
        ("ip = '172.17.0.0/16'", set()),
    ],
)
def test_rows_are_removed_and_restored_with_the_policy(filled, claim, lost):
    _, b = filled
    everything = usable(b)
    for by, missing in (("b", lost), ("a", set()), ("b", lost)):
        enforce(b.table, owner(claim, f"host = '{by}'"))
        assert everything - usable(b) == missing
    enforce(b.table, "")
    assert usable(b) == everything


def test_a_users_name_may_arrive_after_its_rows(filled):
    a, b = filled
    enforce(b.table, owner("name = 'w*'", "user = 'www'"))
    for name, count in ((None, 2), ("www", 6), ("other", 2)):
        a.table.records.put(USERS, "33", name)
        b.hear(a.mirror.publish_all())
        assert len(usable(b)) == count


def test_rows_are_removed_while_an_owned_name_has_their_address(filled):
    _, b = filled
    enforce(b.table, owner("name = 'db*'", "host = 'b'"))
    b.table.set_claims(VIP, [Claim("db1", VIP, 0)])
    assert usable(b) == {"gateway", "sandbox"}
    enforce(b.table, owner("name = 'db?'", "host = 'b'"))
    assert usable(b) == {"gateway", "sandbox"}
    b.table.set_claims(VIP, [])
    assert len(usable(b)) == 6


def test_the_router_follows_the_policy_without_updates_from_other_hosts(filled):
    _, b = filled

    async def main():
        running = asyncio.create_task(
            PolicyGate(b.table, b.mirror, SimpleNamespace(), lambda *_: False, "", starting=False).run()
        )
        for text, vip in ((owner("name = 'web'", "host = 'b'"), None), ("", VIP)):
            enforce(b.table, text)
            await asyncio.to_thread(wait_until, lambda vip=vip: b.table.vip_of("web") == vip, lambda: "the rows")
        running.cancel()

    asyncio.run(main())


def test_an_unauthorized_gateway_denies_all_egress(hosts):
    table = hosts[0].table
    destinations = EgressPolicy(SimpleNamespace(table=table, deny=lambda *denial: denial[-1]), DEFAULT_RANGE)
    enforce(table, owner("gateway = true", "host = 'b'"))
    assert "host a may not be a gateway" in destinations.denial(Party(host="b"), pack("192.0.2.1"), 443, 6)


def test_a_refused_host_keeps_only_its_names_until_it_is_accepted(filled):
    a, b = filled
    policy_heads.put_head(a.table, policy_heads.Head("cluster", ["1-0123456789ab"], []))
    b.hear(a.mirror.publish_all())
    before = usable(b), b.table.records.of_kind(policy_heads.HEAD)
    assert all(before)
    b.mirror.set_refused("a", is_refused=True)
    assert (usable(b), b.table.records.of_kind(policy_heads.HEAD)) == ({"name", "hostname"}, [])
    b.mirror.set_refused("a", is_refused=False)
    assert (usable(b), b.table.records.of_kind(policy_heads.HEAD)) == before
