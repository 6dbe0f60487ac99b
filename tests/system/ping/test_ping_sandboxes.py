"""Pings from sandboxes, in a cluster of an ordinary user's switches."""

import pytest

from support import modes
from support.needs import need
from system.grants.world import GIT4, world
from system.ping.using import ALL_GROUPS, GROUP_RANGE, PINGING, await_result, denials

pytestmark = [pytest.mark.slow, pytest.mark.security]


@pytest.fixture(scope="module")
def cluster(appswitch_command):
    with world(appswitch_command, 2, mode=modes.MODES[1]) as made:
        made[0].namespace.sysctl(GROUP_RANGE, ALL_GROUPS)
        made.up()
        yield made


@pytest.mark.parametrize("number", [0, 1], ids=["same host", "other host"])
def test_a_sandbox_pings_only_listed_programs(cluster, pinger_on, sandbox_on, number):
    near, far = cluster[0], cluster[number]
    named, ported, unlisted, idle = names = [f"{each}{number}" for each in ("named", "ported", "unlisted", "idle")]
    for index, name in enumerate(names):
        server = pinger_on(far, name, ip=f"100.64.{8 + number}.{index + 1}")
        if name in (ported, unlisted):
            server("kept = listen(80)")
            near.wait_service(name, 80)
    calls = f"[ping('100.64.{8 + number}.%d' % last) for last in (1, 2, 3, 4)]"
    await_result(pinger_on(near), calls, ["reply"] * 4)
    sandbox = sandbox_on(near, named, f"{ported}:80", name=f"agent{number}")
    sandbox(PINGING)
    assert sandbox(calls) == ["reply", "reply", "filtered", "filtered"]
    assert [each.split()[-1] for each in denials(near, f"agent{number}")] == [unlisted, idle]
    assert sandbox(f"[ping('localhost'), ping('{GIT4}')]") == ["reply", "filtered"]
    assert sandbox(f"subprocess.run([{need('ping')!r}, '-c1', '{named}'], capture_output=True).returncode") == 0
