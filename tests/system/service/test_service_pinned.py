"""A switch and an application's runner stay on their version after their installation has changed."""

import os
import signal
import tempfile
from pathlib import Path

import pytest

from appswitch.control.paths import RunDir
from support import modes, needs
from support.installations import Installation
from support.program import wait_until
from support.released import use
from system.app.fixtures import folder_on
from system.kernel.conftest import actor_file, actor_on, hosts, kernel_on, udp_on
from system.secure import using
from system.service.loads import cluster_of_one, roles, status

pytestmark = pytest.mark.extended

__all__ = ["actor_file", "actor_on", "folder_on", "hosts", "kernel_on", "udp_on"]

VERSION = "91"
one_mode = pytest.mark.parametrize("mode", modes.possible()[:1], ids=str)
unprivileged = pytest.mark.parametrize("mode", [modes.MODES[1]], ids=str)
#: Runs a command with a /var/tmp of its own, which is too small for a snapshot.
SMALL_VAR_TMP = ["unshare", "--mount", "sh", "-c", 'mount -t tmpfs -o size=64k tmpfs /var/tmp && exec "$@"', "sh"]


@pytest.fixture
def installation(public):
    with tempfile.TemporaryDirectory(dir=public, ignore_cleanup_errors=True) as folder:
        os.chmod(folder, 0o755)
        yield Installation(Path(folder, "environment"), VERSION)


@pytest.fixture
def up(installation):
    """Starts a switch from the private installation. Later commands come from the usual one."""

    def start(switch, *options, under=()):
        owner = switch.mode.switch_owner
        argv = [*under, str(installation.command(owner)), "up", *switch.mode.up_options, *options]
        program = switch.start(argv, "up", owner)
        assert program.wait() == 0, str(program)
        return switch

    return start


def restart(switch, *names):
    for role in names:
        old = roles(switch)[role]
        os.kill(old, signal.SIGKILL)
        wait_until(lambda role=role, old=old: roles(switch).get(role, old) != old, switch.describe)


def request_api(switch):
    curl = ["curl", "-fsS", "-m", "20", "--unix-socket", RunDir(str(switch.run_dir)).api, "http://localhost/v1/status"]
    return switch.start(curl, "curl", switch.mode.switch_owner)


def ask_api(switch):
    assert request_api(switch).wait() == 0, switch.describe()


def forget_tracebacks(switch):
    """Empty the log, because a traceback in it fails the test."""
    Path(RunDir(str(switch.run_dir)).log).write_text("")


def restart_router(switch):
    """Kill the router, and wait until the next one has answered a command."""
    restart(switch, "router")
    wait_until(lambda: switch.control("key", "list").returncode == 0, switch.describe)


def assert_unaffected(switch):
    assert (status(switch)["version"], status(switch)["problems"]) == (VERSION, [])
    assert "Traceback" not in switch.describe()


@unprivileged
def test_processes_start_in_the_running_version(new_switch, up, installation, python):
    switch = up(new_switch(), *cluster_of_one())
    core = status(switch)["core"]
    installation.replace()
    ask_api(switch)
    restart(switch, "keeper", "supervisor")
    restart_router(switch)
    ask_api(switch)
    switch.run([python, "-m", "http.server", "80"], name="web", options=("--generator", "ptrace"))
    switch.wait_service("web")
    switch.check(["curl", "-fsS", "http://web/"], options=("--egress-allow", "bücher.example"), status=0)
    assert status(switch)["core"] == core
    assert_unaffected(switch)
    switch.up("--upgrade", "--keep-settings")
    assert status(switch)["version"] != VERSION


@one_mode
def test_keeper_does_not_load_a_replaced_library(new_switch, up, installation):
    switch = up(new_switch())
    (installation.packages / "h11/__init__.py").write_text("raise SystemExit('another version was loaded')\n")
    restart(switch, "keeper", "supervisor")
    ask_api(switch)
    assert_unaffected(switch)


@one_mode
def test_var_tmp_may_be_full(new_switch, up, installation):
    needs.need("unshare")
    if os.geteuid() != 0:
        pytest.skip("mounting needs root")
    switch = up(new_switch(), *cluster_of_one(), under=SMALL_VAR_TMP)
    assert os.listdir(f"/proc/{roles(switch)['keeper']}/root/var/tmp") == []
    installation.move()
    restart_router(switch)
    assert_unaffected(switch)


@one_mode
def test_without_room_for_a_snapshot_a_lost_module_is_a_problem(new_switch, up, installation):
    (installation.packages / "h11/large.py").write_bytes(b"")
    os.truncate(installation.packages / "h11/large.py", 64 << 20)
    switch = up(new_switch(), under=["prlimit", f"--fsize={32 << 20}"])
    installation.replace()
    assert request_api(switch).wait() != 0
    [problem] = status(switch)["problems"]
    assert "cannot load appswitch." in problem
    assert "another version was loaded" not in switch.describe()
    switch.up("--upgrade")
    ask_api(switch)
    forget_tracebacks(switch)


@one_mode
def test_an_overwritten_extension_is_a_problem(new_switch, up, installation):
    switch = up(new_switch())
    for extension in (installation.packages / "cryptography").rglob("*.so"):
        with extension.open("ab") as file:
            file.write(b"another version")
    switch.control("up", *cluster_of_one(), status=1)
    [problem] = status(switch)["problems"]
    assert "cannot load cryptography." in problem
    switch.up("--upgrade", *cluster_of_one())
    assert status(switch)["problems"] == []
    forget_tracebacks(switch)


def test_gateway_and_kernel_generator(hosts, up, installation, kernel_on):
    [host] = hosts(1)
    up(host, "--node-interface", "eth0", "--gateway", "eth0")
    installation.replace()
    restart(host, "gateway")
    using.server(kernel_on, host, "web")
    using.await_reached(using.client(kernel_on, host), "web")
    assert {"gateway", "compiler"} <= roles(host).keys()
    assert_unaffected(host)


def test_secure_member(hosts, installation, appswitch_command, tmp_path):
    [host] = hosts(1)
    use(host, installation.command)
    using.found(host)
    use(host, appswitch_command)
    installation.delete()
    restart_router(host)
    assert host.cli("trust", "-o", "json")["authority"]
    (tmp_path / "policy.toml").write_text('default = "deny"\n')
    host.cli("policy", "apply", str(tmp_path / "policy.toml"))
    assert status(host)["version"] == VERSION
    assert "Traceback" not in host.describe()
    host.cli("down")
    assert "appswitch" not in host.namespace.ip("link show")


@unprivileged
def test_runner_restarts_its_parts(new_switch, installation, appswitch_command, folder_on):
    switch = new_switch()
    switch.up()
    text = """
        [web]
        run = "SERVE 8000"
        health = "cmd:true"
        egress-allow = ["bücher.example"]
        env = { LC_CTYPE = "C.UTF-8" }
    """
    shop = folder_on(switch, "shop", text)
    use(switch, installation.command)
    shop.app("up", "-d")
    use(switch, appswitch_command)
    shop.app("restart")  # so that the environment is the same before and after the change
    runner = shop.runner()
    before = server_state(shop)
    installation.replace()
    shop.app("restart")
    assert server_state(shop) == before
    assert shop.runner() == runner
    shop.app("down")


@unprivileged
def test_a_moved_installation_serves_the_api_and_restarts_parts(
    new_switch, up, installation, appswitch_command, folder_on
):
    """A reinstall with another Python puts the package elsewhere."""
    switch = up(new_switch())
    shop = folder_on(switch, "shop", '[web]\nrun = "SERVE 8000"')
    use(switch, installation.command)
    shop.app("up", "-d")
    use(switch, appswitch_command)
    installation.move()
    ask_api(switch)
    shop.app("restart")
    assert_unaffected(switch)
    switch.up("--upgrade", "--keep-settings")
    shop.app("restart")
    assert shop.ask("8000") == ["shop/web#1"]
    shop.app("down")


@pytest.mark.parametrize(
    ("mode", "options"), [(modes.possible()[0], []), (modes.MODES[1], ["--sandbox"])], ids=["plain", "sandboxed"]
)
def test_a_crashed_part_restarts_after_a_move(switch, installation, appswitch_command, folder_on, options):
    shop = folder_on(switch, "shop", '[job]\nrun = "sleep 999"\nready = "start"\nrestart = "on-failure"')
    use(switch, installation.command)
    shop.app("up", "-d", *options)
    use(switch, appswitch_command)
    runner, crashed = shop.runner(), shop.ps()["job"]["pid"]
    installation.move()
    os.kill(crashed, signal.SIGKILL)
    wait_until(lambda: shop.wait_state("job", "ready")["pid"] != crashed, switch.describe)
    shop.app("restart")
    assert shop.runner() == runner


def server_state(shop):
    """Return what the server's process has inherited. It opens no further files once it listens."""
    wait_until(shop.switch.services, shop.switch.describe)
    pid = shop.ps()["web"]["pid"]
    proc = Path(f"/proc/{pid}")
    lines = (proc / "status").read_text().splitlines()
    return {
        "environment": sorted((proc / "environ").read_bytes().split(b"\0")),
        "folder": os.readlink(proc / "cwd"),
        "files": sorted(os.listdir(proc / "fd")),
        "status": [line for line in lines if line.startswith(("SigBlk", "SigIgn", "Umask"))],
        "leads its session": os.getsid(pid) == pid,
    }
