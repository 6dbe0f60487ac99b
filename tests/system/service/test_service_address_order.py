"""A name's first address is one that the host can reach, also when its connectivity changes."""

from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest

from support import modes
from support.internet import RESOLVER, Internet
from support.modes import Person
from system.service.acting import start_actor

pytestmark = pytest.mark.extended

FOUR, SIX = "192.0.2.7", "2001:db8::7"
FIRST = "getaddrinfo('site.example', 443)[0][4][0]"


def test_addresses_without_a_route_sort_last(
    appswitch_command: Callable[[Person], Path], actor_file: Path, python: str
) -> None:
    if modes.MYSELF.uid != 0:
        pytest.skip("a host with routes of its own needs root")
    with closing(Internet(appswitch_command)) as internet:
        [host] = internet
        internet.records["site.example"] = [FOUR, SIX]
        host.namespace.ip(f"route add {RESOLVER} via 10.77.0.254")
        host.up()
        with (
            closing(start_actor(host, actor_file.parent, python)) as plain,
            closing(
                start_actor(host, actor_file.parent, python, options=["--egress-allow", "site.example:80"])
            ) as listed,
        ):
            assert [plain(FIRST), listed(FIRST)] == [FOUR, FOUR]
            host.namespace.ip("route del default")
            assert [plain(FIRST), listed(FIRST)] == [SIX, SIX]
            assert plain.errno(f"socket(AF_INET, SOCK_DGRAM).connect(('{FOUR}', 53))") == "ENETUNREACH"  # as Go sorts
            assert plain.errno("socket(AF_INET, SOCK_DGRAM).connect(('192.0.2.8', 80))") is None  # it was not resolved
            host.namespace.ip("route add default via 10.77.0.254")
            assert [plain(FIRST), listed(FIRST)] == [FOUR, FOUR]
