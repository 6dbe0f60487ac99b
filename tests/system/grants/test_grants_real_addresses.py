"""Real servers in the range of virtual IPs and at link-local addresses, behind the default route."""

import pytest

from appswitch.control.requests import ListFlows
from support.program import wait_until
from system.grants.world import LINK_LOCAL, OPEN, world
from system.kernel.using import KERNEL, need_hooks
from system.names.ending import held

pytestmark = pytest.mark.slow

#: Each is named in another way, or not at all.
RESOLVED, FILED, LISTED, CONFIGURED, UNNAMED = "100.101.0.1", "100.101.0.2", "100.101.0.3", "100.102.0.4", "100.101.0.5"
ROLES = "169.254.77.7"
SETTINGS = "--outside-address", "100.102.0.0/16", "--outside-address", ROLES
CLOSED = ["EHOSTUNREACH", "denied"]


@pytest.fixture(scope="module")
def internet(appswitch_command):
    """A host, and an egress gateway. Only the host has a setting for ROLES."""
    with world(appswitch_command, 2) as made:
        for address in (RESOLVED, FILED, LISTED, CONFIGURED, UNNAMED, ROLES):
            made.serve(address, 7, 8)
        made.records["intranet.test"] = [RESOLVED]
        host, gateway = made
        host.hosts_file.write_text(f"127.0.0.1 localhost\n{FILED} filed.test\n")
        gateway.up("--node-interface", "eth0", "--egress-gateway", *SETTINGS[:2])
        host.up("--join", gateway.token(), *SETTINGS)
        yield made


def reach_all(client, *destinations):
    return client(f"[reach(each) for each in {destinations!r}]")


def reasons(host, address):
    flows = host.request(ListFlows(limit=1000))["flows"]
    return {row["rule"] for row in flows if row["destination"] == address}


def test_an_address_opens_once_it_is_named(internet, client_on):
    host = internet[0]
    client = client_on(host)
    assert reach_all(client, RESOLVED, UNNAMED, LINK_LOCAL, "local.test") == [CLOSED] * 4
    assert reach_all(client, "intranet.test", RESOLVED, "filed.test", CONFIGURED, ROLES) == [OPEN] * 5
    assert reach_all(client, UNNAMED, LINK_LOCAL) == [CLOSED] * 2
    for address in (UNNAMED, LINK_LOCAL):
        remedy = f"add {address} to the allow list or to `up --outside-address`"
        wait_until(lambda address=address, remedy=remedy: remedy in str(reasons(host, address)), host.describe)
    assert "up --outside-address" in host.control("resolve", f"{UNNAMED}:7").stdout


@pytest.mark.also_secure
def test_a_list_opens_what_it_names_and_a_setting_adds_nothing_to_it(internet, client_on):
    host = internet[0]
    client = client_on(host, f"intranet.test {LISTED} 169.254.0.0/16 0.0.0.0/0:8", name="listed")
    assert reach_all(client, "intranet.test", LISTED, LINK_LOCAL) == [OPEN, OPEN, CLOSED]
    assert client(f"[reach({UNNAMED!r}, 8), reach({CONFIGURED!r})]") == [CLOSED, ["EACCES", "denied"]]
    host.cli("allow", "listed", f"{LINK_LOCAL}:7")
    assert client(f"[reach({LINK_LOCAL!r}), reach({LINK_LOCAL!r}, 8)]") == [OPEN, CLOSED]


@pytest.mark.parametrize("address", ["100.102.7.7", "100.101.7.7"], ids=["in the setting", "in DNS"])
def test_traffic_for_a_restarting_service_does_not_leave(internet, client_on, actor_on, address):
    host, other = internet
    internet.serve(address, 7)
    internet.records["db.corp.test"] = [address]
    client = client_on(host)
    assert reach_all(client, "db.corp.test") == [OPEN]

    server = actor_on(other, "db", options=["--ip", address])
    wait_until(lambda: client(f"reach({address!r})")[0] == "ECONNREFUSED", host.describe)
    server.close()
    wait_until(lambda: "db" in held(host), host.describe)
    assert [tcp for tcp, _ in reach_all(client, "db.corp.test", address)] == ["ECONNREFUSED"] * 2
    assert all("Refused" in udp for _, udp in reach_all(client, "db.corp.test", address))
    host.cli("reservations", "release", "db")
    assert reach_all(client, "db.corp.test", address) == [CLOSED] * 2


def test_a_list_cannot_name_the_address_of_a_running_client(internet, client_on):
    host = internet[0]
    client_on(host, "none", name="late")
    client_on(host)
    address = max(host.ask("ps"), key=lambda row: row["id"])["vip"]
    for words in (["allow", "late", address], ["run", "--egress-allow", address, "--", "true"]):
        refused = host.control(*words)
        assert refused.returncode != 0
        assert f"names {address}, which the running client" in refused.stderr


def test_a_gateway_needs_its_own_setting_and_never_leads_to_a_link_local_address(internet, client_on):
    host, gateway = internet
    client = client_on(host, options=["--egress", "gateway"])
    wait_until(lambda: reach_all(client, CONFIGURED) == [OPEN], host.describe)
    assert "ok" not in client(f"reach('intranet.test') + reach({ROLES!r})")
    wait_until(lambda: "the gateway's `up --outside-address`" in str(gateway.ask("denials")), gateway.describe)
    assert "no gateway leads to a link-local address" in str(host.ask("denials"))


def test_the_kernel_generator_opens_the_same_addresses(internet, client_on):
    need_hooks()
    client = client_on(internet[0], options=KERNEL)
    assert reach_all(client, RESOLVED, UNNAMED, LINK_LOCAL) == [CLOSED] * 3
    assert reach_all(client, "intranet.test", "filed.test", CONFIGURED, ROLES) == [OPEN] * 4
    assert reach_all(client, UNNAMED, "local.test") == [CLOSED] * 2
