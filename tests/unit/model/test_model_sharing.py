"""`--share` opens names, and the addresses that they live at."""

import ipaddress

import pytest

from appswitch.model.address import pack
from appswitch.model.identity import Claim, Refusal
from appswitch.model.virtual_ip import DEFAULT_RANGE, assign


def test_a_shared_name_is_no_way_into_the_address_of_another_name():
    web, db = pack("10.0.0.1"), pack("10.0.0.2")
    live = {web: [Claim("web", web, 0)], db: [Claim("db-1", db, 0)]}
    rest = {"tags": (), "live": live, "network": ipaddress.IPv4Network(DEFAULT_RANGE), "seed": b""}
    assert assign(name="db-2", ip=db, uid=1000, shared=["db-*"], **rest).vip == db
    with pytest.raises(Refusal, match="belongs to a running program of user 0"):
        assign(name="db-2", ip=web, uid=1000, shared=["db-*"], **rest)
