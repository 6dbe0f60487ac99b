"""`--health-cut` closes the kept connections of an unhealthy instance, while another instance is healthy."""

import pytest

from support.program import wait_until
from system.health.pools import await_states, site, taught

pytestmark = pytest.mark.extended

CHECK = ["--health=http:80:/", "--health-interval=0.5", "--health-failures=2", "--health-successes=1"]


def await_checks(server, count):
    server("site.requests.clear()")
    wait_until(lambda: server("len(site.requests)") >= count, lambda: "further health checks")


@pytest.mark.parametrize(
    ("host", "options"),
    [
        (0, []),
        (1, []),
        (0, ["--transport=unix"]),
        (0, ["--generator=kernel"]),
        (1, ["--generator=kernel"]),
        pytest.param(
            0,
            ["--generator=ptrace", "--user=64123:64123"],
            marks=[pytest.mark.extended, pytest.mark.not_in("user", reason="needs root beside another user")],
        ),
    ],
    ids=["local", "remote", "unix", "kernel", "kernel-remote", "ptrace-user"],
)
def test_connections_are_cut_once_another_instance_is_healthy(pair, actor_on, request, host, options):
    name = request.node.callspec.id + "-web"
    sick = site(actor_on(pair[0], name, options=[*CHECK, "--health-cut=0.5s", *options]), "a")
    sick("admin = listen(81)")
    client = taught(actor_on(pair[host], options=options))
    await_states(pair[host], name, "up", port=81)
    client(f"kept = call({name!r}, 80); admin = call({name!r}, 81)")
    sick("own = call('127.0.0.1', 80); accepted = admin.accept(); site.status = 500")
    await_states(pair[0], name, "unhealthy")
    await_checks(sick, 4)
    assert client("get(kept)") == "a"

    site(actor_on(pair[1], name, options=options), "b")
    assert client("events(kept, select.POLLIN, TIMEOUT)")
    await_checks(sick, 2)
    assert client(f"labels({name!r}, 2)") == "bb"
    assert not client("events(admin, select.POLLIN, 0)")  # that port has no other instance
    assert sick("get(own)") == "a"


@pytest.mark.parametrize("options", [[], ["--health-cut=1h"]], ids=["without", "early"])
def test_connections_stay_without_the_option_and_before_its_time(pair, actor_on, request, options):
    name = request.node.callspec.id
    sick = site(actor_on(pair[0], name, options=[*CHECK, *options]), "a")
    client = taught(actor_on(pair[0]))
    client(f"kept = call({name!r}, 80)")
    site(actor_on(pair[0], name), "b")
    sick("site.status = 500")
    await_states(pair[0], name, "unhealthy", "up")
    await_checks(sick, 4)
    assert client("get(kept)") == "a"
