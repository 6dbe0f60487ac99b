"""Keys from the cluster's secret."""

import pytest

from appswitch.cluster import keys
from appswitch.peer.header.keys import HeaderKey

pytestmark = pytest.mark.security


def test_keys_and_macs_are_those_that_version_0_2_computes():
    gossip, header = (keys.derive(bytes(range(32)), purpose) for purpose in (keys.GOSSIP, keys.HEADER))
    assert gossip.hex() == "6d10ce1dd4b2d06f99e4ab44bb1b9961a7de5771618dca9e50f9f14210e16b0f"
    assert header.hex() == "bf23ed362d5bece0c0592b13d1ece86e5ea2226601dc4d4e1873fa152377b8cd"
    assert (HeaderKey(header).id.hex(), HeaderKey(header).mac(b"data").hex()) == (
        "1daa5a26",
        "9aafb4d74fb00e4e0b357c157382e536",
    )


def test_purposes_have_keys_of_their_own():
    secret = keys.new_secret()
    assert len({secret, keys.derive(secret, keys.GOSSIP), keys.derive(secret, keys.HEADER)}) == 3
    assert secret != keys.new_secret()
