"""Grants across restarts and floods, policies with `domain`, and what keeps a program from undoing its list."""

import os
import signal

import pytest

from appswitch.table.outside.grant_writer import MAX_PER_ADDRESS
from support import modes
from support.policies import apply, rule
from support.program import wait_until
from system.grants.world import CDN, DENIED, EVIL, GIT4, OPEN, PRIVATE, UNKNOWN, denials, world

pytestmark = [pytest.mark.slow, pytest.mark.not_in("secure", reason="has one host")]

BOTH = "[connected({0!r}, 7, kind) for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM)]"


def restart(host, role):
    os.kill(old := host.role(role), signal.SIGKILL)
    wait_until(lambda: host.role(role) not in (0, old), host.describe)


def await_relay(host, client_on):
    """A new program starts only when the relay has taken it, after all older ones."""
    client_on(host)


def test_grants_outlive_restarts_and_are_evicted_by_last_use(internet, client_on):
    host = internet[0]
    internet.records["*.flood.test"] = [CDN]
    client = client_on(host, "git.test:7", "shared.test:7", "*.site.test:8", "*.flood.test:9")
    assert client("[reach('git.test'), reach('www.site.test', 8)]") == [OPEN, OPEN]
    client(f"held = {BOTH.format('shared.test')}")
    assert client("[echoes(each) for each in held]") == OPEN
    for start in range(0, MAX_PER_ADDRESS + 100, 400):
        client(f"look_up_all([[str(n), 'flood', 'test'] for n in range({start}, {start + 400})])")
        assert client(f"echoes(connected({CDN!r}, 8))") == "ok"  # from the worker's cache, which counts as use
    assert client(f"[reach({CDN!r}), [echoes(each) for each in held]]") == [DENIED, OPEN]
    assert host.counters()["grants_evicted"] >= 100
    restart(host, "worker-0")
    restart(host, "relay")
    host.cli("up", "--upgrade")
    await_relay(host, client_on)
    assert client(f"[reach({GIT4!r}), reach({CDN!r}, 8), [echoes(each) for each in held]]") == [OPEN] * 3
    assert client(f"[reach({CDN!r}), reach({EVIL!r}), reach('evil.test')]") == [DENIED, DENIED, UNKNOWN]


def test_a_program_cannot_have_the_switch_undo_its_list(internet, client_on):
    host = internet[0]
    free, client = client_on(host), client_on(host, "git.test")
    command = host.command_line([])[0]
    client("def ask(*words): return subprocess.run(words, capture_output=True, text=True).stderr")
    assert client(f"ask({command!r}, 'denials')") == ""
    assert "may only read from the switch" in client(f"ask({command!r}, 'up', '--upgrade')")
    assert "may only read" in client(f"ask('unshare', '--map-current-user', '--net', {command!r}, 'up', '--upgrade')")
    assert "may only read" not in free(f"subprocess.getoutput('{command} drain nobody')")
    assert "already" in client(f"ask({command!r}, 'run', '--', 'true')")

    # Only workers may say whose DNS stream this is.
    [number] = [row["id"] for row in host.ask("ps") if row["pid"] == free.pid]
    client(
        "ours, theirs = socket.socketpair(); ours.sendall(b'\\0\\x1b' + question(['evil', 'test']))\n"
        f"relay = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET); relay.connect('{host.run_dir}/dns.sock')"
    )
    internet.asked.clear()
    client.errno(f"socket.send_fds(relay, [json.dumps({{'program': {number}}}).encode()], [theirs.fileno()])")
    client.errno("theirs.close(); ours.recv(1)")
    assert internet.asked == []

    # nss-mdns would have avahi-daemon send the query, and resolvectl would ask over the system's D-Bus.
    for folder, name in (("avahi-daemon", "socket"), ("dbus", "system_bus_socket")):
        (host.work / folder).mkdir()
        host.mode.program_owner.give(host.work / folder)
        free(f"daemon = socket.socket(socket.AF_UNIX); daemon.bind('{folder}/{name}'); daemon.listen()")
        call = f"socket.socket(socket.AF_UNIX).connect('{host.work}/{folder}/{name}')"
        assert (free.errno(call), client.errno(call)) == (None, "ENOENT")


POLICY = (
    "default = 'deny'\n"
    + rule("deny", server="domain = 'shared.test'")
    + rule("allow", "name = 'api'", "domain = ['git.test', '*.site.test'], port = 7")
)


def test_a_policy_allows_by_domain_and_decides_who_looks_up_outside_names(appswitch_command, client_on):
    with world(appswitch_command, mode=modes.MODES[1]) as internet:
        host = internet[0]
        host.up()
        api, other = client_on(host, name="api"), client_on(host, name="other")
        api(f"held = {BOTH.format('git.test')} + {BOTH.format('evil.test')}; [echoes(each) for each in held]")
        api(f"named = {BOTH.format('db.site.test')}; [echoes(each) for each in named]")
        apply(host, rule("deny", server="domain = 'db.site.test'"), "--cut")
        assert "ok" not in api("[echoes(each) for each in named]")
        assert "keep their lookups" in apply(host, POLICY, "--cut").stdout
        assert api("[echoes(each) == 'ok' for each in held]") == [True, True, False, False]
        assert api(f"[reach({GIT4!r}), reach('git.test', 8), reach('evil.test')]") == [OPEN, DENIED, DENIED]
        assert other(f"reach({GIT4!r})") == api("reach('db.site.test')") == DENIED
        assert (PRIVATE, 7) in denials(host, "api")
        assert api(f"[reach('www.site.test'), reach('shared.test'), reach({CDN!r})]") == [OPEN, DENIED, DENIED]
        listed = client_on(host, "evil.test", "git.test", name="api")  # both must allow
        assert listed("[reach('git.test'), reach('evil.test'), reach('www.site.test')]") == [OPEN, DENIED, UNKNOWN]

        internet.asked.clear()
        closed = client_on(host, name="api", options=["--egress", "deny"])
        assert other("reach('git.test')") == closed("reach('shared.test')") == UNKNOWN
        assert (other("rcode('api')"), internet.asked) == (0, [])
        assert denials(host, "api")["shared.test", 0].endswith("use --egress-allow shared.test instead")
        advised = denials(host, "other")["git.test", 0].partition("add the rule ")[2]
        apply(host, f"default = 'deny'\nrule = [{{ {advised} }}]\n")
        assert other("reach('git.test')") == OPEN

        host.cli("down", "--force")
        host.up("--dns-forward", "all")
        assert closed("rcode('evil.test')") == 0
        assert "set dns-forward to auto" in host.control("doctor").stdout

        host.cli("down", "--force")
        host.up("--dns-forward", "allowed")
        assert "keep their lookups" not in apply(host, POLICY).stdout
        internet.asked.clear()
        assert api("[reach('git.test'), reach('evil.test'), reach('shared.test')]") == [OPEN, UNKNOWN, UNKNOWN]
        assert other("reach('git.test')") == listed("reach('www.site.test')") == UNKNOWN
        assert (
            client_on(host, name="api", options=["--egress", "deny"])("reach('six.test'), reach('git.test')")
            == [UNKNOWN] * 2
        )
        assert set(internet.asked) == {"git.test"}
        assert "--dns-forward allowed" in denials(host, "api")["evil.test", 0]
