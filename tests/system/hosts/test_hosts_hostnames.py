"""A program's own hostname is known on every host."""

from collections.abc import Callable

import pytest

from support.hosts import Hosts
from support.program import wait_until
from system.hosts.clusters import cluster
from system.service.acting import Actor

pytestmark = pytest.mark.extended


def test_a_hostname_is_known_on_all_hosts(hosts: Callable[..., Hosts], actor_on: Callable[..., Actor]) -> None:
    one, two = lab = hosts(2)
    cluster(lab)
    server = actor_on(one, "many", options=["--hostname=many-1"])
    server("greet(listen(80), 'by its hostname')")
    client = actor_on(two)
    wait_until(
        lambda: client("outcome_of(lambda: hear(gethostbyname('many-1'), 80))") == "by its hostname",
        lambda: "the name on the other host",
    )
    # Nor does it become another address's there.
    refused = two.check(["true"], name="other", options=["--hostname=many-1"], status=125)
    assert "the hostname 'many-1' is already a name of" in refused.stderr
