"""Which programs may serve another program's listener."""

from dataclasses import replace

import pytest

from appswitch.model.address import ANY4, pack
from appswitch.model.identity import Identity
from appswitch.model.service import Service
from appswitch.model.serving.takeover import may_take_over

WEB = Identity("web", pack("10.9.0.1"), (("version", "1"),), 1000)
UNNAMED = Identity(None, pack("169.254.1.1"), (), 1000, named=False)


def row_of(who):
    where = ANY4, False, "l/1000001", ("", 0)
    return Service(who.vip, 80, 1, 1, who.name, who.tags, *where, "", "", 0.0, who.uid, 1, alone=not who.named)


@pytest.mark.parametrize(
    ("owner", "other", "allowed"),
    [
        (WEB, replace(WEB, tags=()), True),
        (WEB, replace(WEB, name="admin"), False),
        (WEB, replace(WEB, vip=pack("10.9.0.2")), False),
        (WEB, replace(WEB, uid=0), False),
        (WEB, UNNAMED, False),
        (UNNAMED, WEB, False),
        (UNNAMED, replace(UNNAMED, vip=pack("169.254.1.2")), True),
        (UNNAMED, replace(UNNAMED, uid=1001), False),
    ],
)
def test_only_the_same_name_address_and_user_take_over(owner, other, allowed):
    assert may_take_over(other, row_of(owner)) is allowed
