"""A new cluster is encrypted, unless its founder declines that."""

import pytest

from support import released
from support.modes import MODES
from system.secure import using

pytestmark = pytest.mark.slow

#: This removes the fixtures' own choice of an unencrypted cluster.
DEFAULTS = {"APPSWITCH_SECURE": ""}
FOUND = ("--node-interface", "eth0")


def is_secure(host):
    return host.ask("status")["cluster"]["secure"]


def test_a_password_is_readable_on_the_wire_only_after_unencrypted(hosts, actor_on):
    def is_readable(password):
        with lab.capture() as packets:
            server(f"greet(listen({len(password)}), {password!r})")
            second.wait_service("db", len(password))
            assert client(f"outcome('db', {len(password)})") == password
            return any(password.encode() in packet for packet in packets())

    using.need_wireguard()
    first, second = lab = hosts(2, env=DEFAULTS)
    first.up(*FOUND, *using.LEAN)
    second.up("--join", first.token(), "--unencrypted", *using.LEAN)  # the token decides
    server, client = actor_on(first, "db"), actor_on(second)
    assert (is_secure(first), is_secure(second), is_readable("first password")) == (True, True, False)

    second.cli("leave")
    first.cli("leave", "--force")
    first.up(*FOUND, "--unencrypted")
    second.cli("join", first.token())
    first.up(*FOUND)  # an existing cluster stays as it is
    assert (is_secure(first), is_secure(second), is_readable("another password")) == (False, False, True)


def test_an_ordinary_user_is_told_what_to_install_and_how_to_decline(hosts):
    [host] = hosts(1, mode=MODES[1], env=DEFAULTS)
    refusal = host.control("up", *FOUND, status=1).stderr
    assert "wireguard-tools" in refusal
    assert "--unencrypted (APPSWITCH_UNENCRYPTED=1)" in refusal
    assert not host.is_up()
    assert "contradicts" in host.control("up", *FOUND, "--secure", "--unencrypted", status=2).stderr
    host.up(*FOUND, *using.LEAN, env={"APPSWITCH_UNENCRYPTED": "1"})
    assert not is_secure(host)


def test_a_running_switch_of_the_previous_release_creates_a_secure_cluster_too(hosts, appswitch_command, public):
    using.need_wireguard()
    [host] = hosts(1, env=DEFAULTS)
    versions = released.Versions(appswitch_command, public)
    released.use(host, versions.released)
    host.up(*using.LEAN)
    released.use(host, versions.today)
    host.up(*FOUND)
    assert is_secure(host)
