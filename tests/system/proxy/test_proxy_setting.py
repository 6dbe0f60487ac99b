"""Root's switch with `up --egress-proxy` and a password serves an ordinary user, and lends that user no rights."""

import contextlib
import socket
from pathlib import Path

import pytest

from appswitch.linux.process import procfs
from support import launcher, modes
from support.policies import apply, rule
from support.program import wait_until
from support.switch import pids_with_environment
from system.grants.world import denials, world
from system.proxy.network import PORT, PROXY4, URL
from system.proxy.scripted_proxy import Request

pytestmark = pytest.mark.slow

ROOTS_PASSWORD, USERS_PASSWORD = "r00t: sécret", "user-secret"
LIST = "--egress-allow=*.far four.test"


@pytest.fixture(scope="module")
def internet(appswitch_command):
    with world(appswitch_command, mode=modes.MODES[2]) as made:
        host = made[0]
        path = host.base / "password"
        path.touch(0o600)
        path.write_text(f"\ufeff{ROOTS_PASSWORD}\r\n")
        host.up(
            f"--egress-proxy=http://corp%5Cci@proxy.test:{PORT}",
            f"--egress-proxy-password-file={path}",
            "--log-level=debug",
        )
        yield made


@pytest.mark.extended
def test_the_setting_applies_to_programs_with_a_list(internet, proxy, client_with, appswitch_command):
    host = internet[0]
    variables = {"HTTPS_PROXY": URL}
    assert client_with(LIST, env=variables)("[tunnel('a.far'), proxy_variables()]") == ["proxy", []]
    assert proxy.requests == [Request("a.far:7", f"corp\\ci:{ROOTS_PASSWORD}")]
    assert client_with(LIST, user=modes.MYSELF)("tunnel('a.far')") == "proxy"
    for options in ([], [LIST, "--egress-proxy=none"]):
        client = client_with(*options, env=variables)
        assert client("[tunnel('four.test'), proxy_variables()]") == ["direct", ["HTTPS_PROXY"]]
    assert "by a proxy or by a gateway" in host.check(["true"], options=[LIST, "--egress=gateway"], status=125).stderr

    # The compiled launcher starts such a program, unless there are variables to remove.
    user = host.mode.program_owner
    command = launcher.without_python(launcher.launcher_of(appswitch_command(user)), LIST, "getent", "hosts", "a.far")
    usual = launcher.FELL_BACK if "APPSWITCH_WITHOUT" in host.environment() else "253."
    for environment, start in (({}, usual), (variables, launcher.FELL_BACK)):
        program = host.start(command, "launcher", user, environment)
        assert (program.wait(), program.output()[: len(start)]) == (0, start)


@pytest.mark.extended
def test_parts_of_an_application_use_the_setting(internet, proxy):
    host = internet[0]
    user = host.mode.program_owner
    part = "[fetch]\nonce = '''sh -c 'echo \"<$https_proxy>\"; curl -sm20 --http0.9 http://cut.far:7; true' '''\n"
    (host.work / "app.toml").write_text(f"egress-allow = ['*.far']\n{part}")
    command = [host.command_line([])[0], "app", "up"]
    program = host.start(command, "app", user, {"https_proxy": URL})
    assert (program.wait(), proxy.targets()) == (0, ["cut.far:7"]), program
    assert "<>" in program.output()
    (host.work / "app.toml").write_text(f"{part}egress-proxy = '{URL}'\n")
    program = host.start(command, "app", user)
    assert program.wait() != 0
    assert "set it with `appswitch up --egress-proxy`" in program.errors()


@pytest.mark.security
def test_passwords_reach_only_their_own_proxy_and_appear_nowhere(internet, proxy, actor_file, client_with):
    host = internet[0]
    path = host.work / "own"
    path.touch(0o600)
    path.write_text(USERS_PASSWORD)
    host.mode.program_owner.give(path)
    own = f"--egress-proxy=me@{PROXY4}:{PORT}", f"--egress-proxy-password-file={path}"
    (home := host.base / "home").mkdir()  # a sandbox refuses the home folder as its working folder
    sandbox = "--sandbox", f"--read={actor_file.parent}", "--pass-env=http_proxy"
    environment = {"http_proxy": f"me:{USERS_PASSWORD}@proxy", "HOME": str(home)}
    clients = [
        client_with(LIST, name="secretive"),
        client_with(LIST, *own, *sandbox, "--health=cmd:true", name="secretive", env=environment),
        client_with(LIST, f"--egress-proxy={URL}", name="secretive"),
    ]
    host.cli("up", "--upgrade")
    assert [client("tunnel('forbidden.far')") for client in clients] == ["EACCES"] * 3
    assert [each.credentials for each in proxy.requests] == [f"corp\\ci:{ROOTS_PASSWORD}", f"me:{USERS_PASSWORD}", ""]

    commands = ["ps"], ["inspect", "secretive"], ["status", "--all"], ["flows"], ["config", "show"]
    shown = [host.control(*words, "-o", "json", status=0).stdout for words in commands]
    assert f"http://me@{PROXY4}:{PORT}" in shown[1]
    shown += [client("open('/proc/self/environ').read()") for client in clients]
    files = [each.read_bytes() for each in host.run_dir.rglob("*") if each.is_file() and each.stat().st_size < 64 << 20]
    for data in (*map(str.encode, shown), host.control("logs").stdout.encode(), *files):
        assert b"r00t" not in data
        assert USERS_PASSWORD.encode() not in data
    # The process that runs the health command is a fork of `run`. Its capabilities keep the program out of it.
    [runner] = filter(_is_health_runner, pids_with_environment(f"APPSWITCH_RUN_DIR={host.run_dir}"))
    # The same holds for the sandbox's init.
    for pid in (procfs.status(runner)["NSpid"].split()[-1], 1):
        assert clients[1].errno(f"open('/proc/{pid}/environ')") == "EACCES"

    options = [own[0], f"--egress-proxy-password-file={host.base}/password"]
    assert "(Permission denied)" in host.check(["true"], options=options, status=125).stderr


@pytest.mark.security
def test_a_users_own_proxy_must_be_within_that_users_reach(internet, proxy, client_with):
    host = internet[0]
    server = client_with("--expose=127.0.0.1:3129:80", name="published")
    server("listener = socket.create_server(('', 80))")
    assert client_with("--egress-proxy=localhost:3129", name="local")("tunnel('a.far')") == "EACCES"
    assert "belongs to AppSwitch" in repr(denials(host, "local"))

    with host.namespace.call(socket.socket) as probe:  # firewall rules see the user, and not root
        host.namespace.do("nft", "-f", "-", text=_REJECT_USER.format(uid=host.mode.program_owner.uid))
        assert probe.connect_ex((PROXY4, PORT)) == 0
        assert client_with(f"--egress-proxy={URL}")("tunnel('a.far')") == "ENETUNREACH"
        host.namespace.do("nft", "delete table inet users")

    by_default = client_with(LIST)
    chosen = client_with(LIST, f"--egress-proxy={URL}", name="chosen")
    by_default("kept, cut = connected('a.far', 7), connected('b.far', 7); slow = begin('slow.far')")
    wait_until(lambda: len(proxy.requests) == 3, host.describe)
    proxy.requests.clear()
    policy = "default = 'deny'\n" + rule("allow", server="domain = 'a.far'")
    apply(host, policy)
    proxy.release.set()
    assert by_default("[tunnel('a.far'), tunnel('b.far'), finish(slow)]") == ["proxy", "EACCES", "EACCES"]
    assert chosen("tunnel('a.far')") == "EACCES"
    assert "the proxy proxy.test:3128 is forbidden" in repr(denials(host, "chosen"))
    assert proxy.targets() == ["a.far:7"]
    apply(host, policy, "--cut")
    assert by_default("way_of(kept)") == "proxy"
    assert by_default.errno("way_of(cut)") == "ECONNRESET"
    apply(host, "default = 'allow'\n")


def _is_health_runner(pid):
    with contextlib.suppress(OSError):
        return Path(f"/proc/{pid}/comm").read_text() == "appswitch-check\n"


_REJECT_USER = """
table inet users {{
    chain output {{
        type filter hook output priority 0
        meta skuid {uid} tcp dport 3128 reject with tcp reset
    }}
}}
"""
