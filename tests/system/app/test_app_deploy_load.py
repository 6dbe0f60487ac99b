"""Deploys of real servers on three hosts fail no request. long_app_deploys.py has twenty in a row."""

import pytest

from support.released import Versions
from system.app.production import shop
from system.hosts.conftest import hosts

pytestmark = pytest.mark.extended

__all__ = ["hosts", "shop"]


def test_only_a_deploy_of_all_at_once_fails_requests(shop):
    shop.start()
    with shop.load():
        shop.release(2)
        shop.fail_and_go_back(shop.a, "code", good=2)
    shop.assert_nothing_lost()
    with shop.load():
        shop.a.install(3)
        shop.deploy(shop.a, "--all-at-once")
    assert shop.failures() != []


def test_beside_hosts_of_a_released_version(shop, appswitch_command, public):
    shop.start(Versions(appswitch_command, public).released)
    with shop.load():
        for number in (2, 3, 4):
            shop.b.install(number, keeps_connections=number == 2)
            assert "draining" in shop.deploy(shop.b)
        shop.b.install(5, fault="code")
        shop.deploy(shop.b, status=1)
        shop.b.link(4)
        shop.deploy(shop.b)
    shop.assert_nothing_lost()
    assert {request.release for request in shop.requests} >= {1, 2, 3, 4}
