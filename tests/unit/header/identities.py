"""A client and a service row for the tests of headers."""

import dataclasses

from appswitch.model.address import pack
from appswitch.model.policy.party import Party
from appswitch.model.service import Service

CLIENT = pack("100.64.7.7")
CLIENT_PARTY = Party("web", CLIENT, (), 0, "root", "a")


def row(**changes):
    made = Service(
        vip=pack("100.64.1.1"),
        port=80,
        instance=5 << 24 | 9,
        program=5,
        name="web",
        tags=(),
        bound=pack("0.0.0.0"),
        dual=False,
        listener="",
        real=("192.0.2.1", 40000),
        balance="round-robin",
        transport="auto",
        since=1.0,
        uid=0,
        cookie=0,
        epoch=b"e" * 8,
    )
    return dataclasses.replace(made, **changes)
