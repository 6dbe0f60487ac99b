"""Twenty deploys in a row and each kind of bad release fail no request. `make check WHAT=soak` runs this."""

import pytest

from system.app.production import FAULTS, shop
from system.hosts.conftest import hosts

__all__ = ["hosts", "shop"]


@pytest.mark.timeout(3600)
def test_twenty_deploys_fail_no_request(shop):
    shop.start()
    with shop.load():
        for number in range(2, 22):
            # Kept connections outlast each drain of such a release, which makes the next deploy 30 s longer.
            shop.release(number, keeps_connections=number % 5 == 2)
    shop.assert_nothing_lost()


@pytest.mark.parametrize("fault", FAULTS)
def test_a_release_that_cannot_start_fails_no_request(shop, fault):
    shop.start()
    with shop.load():
        shop.fail_and_go_back(shop.b if fault == "migration" else shop.a, fault, good=1)
        shop.release(2)
    shop.assert_nothing_lost()
