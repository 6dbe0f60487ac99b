"""A host or user that the policy's owners refuse cannot take a singleton, on any path."""

import pytest

from appswitch.control.errors import SwitchError
from appswitch.control.requests import AssignSingletons, CheckPartClaims, GetPartHosts
from support.policies import apply, owner
from support.program import wait_until
from system.app.fixtures import folder_on
from system.hosts.conftest import hosts

__all__ = ["folder_on", "hosts"]

pytestmark = [pytest.mark.slow, pytest.mark.security]

SHOP = """
    ip = "10.1.0.5"
    [db]
    run = "SERVE 5432"
    singleton = true
    hostname = "db-${APPSWITCH_HOST}"
    tag = "tier=data"
"""
FORCE = ("--only", "db", "--force")
ONLY_A = owner("name = 'shop'", "host = 'a'")


def holder(host):
    """Return the other host that has the singleton, as far as this one knows."""
    return host.request(GetPartHosts(names=["shop"]))["singletons"].get("shop/db")


def started_on_a(lab, folder_on):
    lab[0].up("--node-interface", "eth0", "--node-name", "a", "--workers", "1")
    lab[1].up("--join", lab[0].token(), "--node-name", "b", "--workers", "1")
    a, b = (folder_on(host, "shop", SHOP) for host in lab)
    a.app("up", "-d")
    wait_until(lambda: holder(lab[1]) == "a", lambda: "the assignment")
    return a, b


def test_force_is_refused_before_it_changes_anything(hosts, folder_on):
    lab = hosts(2)
    _, b = started_on_a(lab, folder_on)
    units = b.path / "units"
    export = ("export", "systemd", *FORCE, "--to", str(units))
    for claim in ("ip = '10.1.0.0/16'", "tag = 'tier=data'", "name = 'db-*'", "name = 'shop'"):
        apply(lab[0], owner(claim, "host = 'a'"))
        assert "may not claim" in b.app("up", "-d", *FORCE, status=1).stderr
        assert holder(lab[1]) == "a", claim
    assert "may not claim the name 'shop'" in b.app(*export, status=1).stderr
    assert not units.exists()
    with pytest.raises(SwitchError, match="may not claim the name 'shop'"):  # the switch checks this request too
        lab[1].request(AssignSingletons(labels=["shop/db"]))
    assert holder(lab[1]) == "a"

    apply(lab[0], owner("name = '*.shop'", "host = 'a'"))  # this covers the URL of the name my-shop
    lab[1].request(CheckPartClaims(name="my-shop"))
    with pytest.raises(SwitchError, match="may not claim the URL"):
        lab[1].request(CheckPartClaims(name="my-shop", has_url=True))

    apply(lab[0], ONLY_A + owner("name = 'shop'", "host = 'b'"))
    b.app(*export)
    wait_until(lambda: holder(lab[0]) == "b", lambda: "the move")


@pytest.mark.not_in("user", reason="exports root's units")
def test_the_user_of_exported_units_counts(hosts, folder_on):
    lab = hosts(2)
    _, b = started_on_a(lab, folder_on)
    export = ("export", "systemd", *FORCE, "--to", str(b.path / "units"))
    apply(lab[0], ONLY_A + owner("name = 'shop'", "host = 'b', user = 'nobody'"))
    assert "user root on host b may not claim" in b.app(*export, status=1).stderr
    assert "user daemon on host b may not claim" in b.app(*export, "--user", "daemon", status=1).stderr
    assert "has no user nemo" in b.app(*export, "--user", "nemo", status=1).stderr
    assert holder(lab[1]) == "a"
    b.app(*export, "--user", "nobody")
    wait_until(lambda: holder(lab[0]) == "b", lambda: "the move")
