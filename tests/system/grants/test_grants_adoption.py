"""A restart repeats no old cut, and a cut that a host has missed knows the names that its programs have looked up."""

import socket
from contextlib import closing

import pytest

from appswitch.control.paths import RunDir
from appswitch.table.store import Table
from support.policies import apply, rule
from support.program import DEADLINE, wait_until
from support.released import Versions, use
from system.grants.world import DENIED, EVIL, GIT4, OPEN, world

pytestmark = pytest.mark.slow

BY_DOMAIN = "default = 'deny'\n" + rule("allow", server="domain = 'git.test'")


def await_adoption_check(host):
    """Wait until the host has run any cut that it considers due."""
    with closing(Table(RunDir(str(host.run_dir)).table, readonly=True)) as table:
        wait_until(lambda: table.policy.adopted_from() is None, host.describe)


def test_an_old_cut_is_not_repeated(appswitch_command, client_on):
    with world(appswitch_command) as [host]:
        host.up()
        apply(host, BY_DOMAIN + rule("allow", "tag = 'role=admin'"), "--cut")
        api = client_on(host, name="api", options=["--tag=role=admin"])
        api(f"held = [connected('git.test', 7), connected({EVIL!r}, 7)]")
        host.cli("tag", "api", "role-")  # this applies to open connections only at the next cut
        host.cli("down", "--force")
        for options in ([], ["--upgrade"]):
            host.up(*options)
            await_adoption_check(host)
            assert api("[echoes(each) for each in held]") == OPEN
        assert api(f"[reach({GIT4!r}), reach({EVIL!r})]") == [OPEN, DENIED]


@pytest.mark.parametrize("release", [False, True], ids=["today", "released"])
def test_a_missed_cut_spares_what_a_name_allows(appswitch_command, public, client_on, release):
    with world(appswitch_command, 2) as internet:
        one, two = internet
        if release:
            use(two, Versions(appswitch_command, public).released)
        internet.up()
        api = client_on(two, name="api")
        api("held = [connected('git.test', 7), connected('git.test', 8), connected('evil.test', 7)]")
        two.cli("down", "--force")
        wait_until(lambda: any(row["standby"] for row in one.members("left")), one.describe)
        apply(one, rule("allow", server="domain = 'git.test', port = 7") + rule("deny"), "--cut", status=3)
        use(two, appswitch_command)
        two.up()
        wait_until(lambda: api("echoes(held[1])") != "ok", two.describe)
        await_adoption_check(two)
        assert api("[echoes(each) == 'ok' for each in held]") == [True, False, False]
        assert "may have been forgotten" not in two.cli("logs")


def test_a_new_relay_does_not_repeat_the_cut_of_a_fault(appswitch_command, client_on):
    with (
        world(appswitch_command) as internet,
        internet.outside.call(lambda: socket.socket(type=socket.SOCK_DGRAM)) as server,
    ):
        [host] = internet
        host.up()
        server.settimeout(DEADLINE)
        server.bind((GIT4, 9))
        api = client_on(host, name="api")

        def source_address():
            api("held.send(b'x')")
            return server.recvfrom(1)[1]

        host.cli("fault", "add", "--from=api", f"--to={GIT4}:9", "--connect-delay=1ms", "--cut")
        host.cli("up", "--upgrade")
        api(f"held = connected({GIT4!r}, 9, socket.SOCK_DGRAM)")
        before = source_address()
        host.cli("fault", "add", "--from=api", f"--to={EVIL}", "--cut")
        assert source_address() == before
