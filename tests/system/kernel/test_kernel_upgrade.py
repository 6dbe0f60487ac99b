"""Programs with the hooks of the released version, beside those that start after an upgrade."""

import pytest

from support.released import Versions, use
from system.kernel.using import need_hooks, transport

pytestmark = pytest.mark.extended


def test_old_programs_keep_working_and_share_their_hooks_with_new_ones(hosts, kernel_on, appswitch_command, public):
    need_hooks()
    versions = Versions(appswitch_command, public)
    versions.build_hooks()
    [host] = hosts(1)
    use(host, versions.released)
    host.up("--workers", "1")
    old = kernel_on(host, "old")
    old("greet(listen(80), 'old'); early = socket(); early.bind(('127.0.0.1', 81))")
    use(host, versions.today)
    host.cli("up", "--upgrade")

    new = kernel_on(host, "new")
    new("greet(listen(80), 'new'); own = listen(81)")
    for client in (old, new):
        assert client("hear('old', 80), hear('new', 80)") == ["old", "new"]
        assert [transport(host, client, server) for server in ("old", "new")] == ["kernel"] * 2
        client("lock = socket(); lock.bind(('', 4000))")
        assert client.errno("socket().bind(('', 4000))") == "EADDRINUSE"
    assert old("early.listen() or call('127.0.0.1', 81).getpeername()") == ["127.0.0.1", 81]
    assert new("call('127.0.0.1', 81, bind=('127.0.0.2', 0)) and take(own)[1][0]") == "127.0.0.2"
    old.close()
    assert kernel_on(host)("hear('new', 80)") == "new"
