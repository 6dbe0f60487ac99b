"""`appswitch.testing.Network`, used from a process outside of AppSwitch."""

import os
import shlex
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from appswitch.cli.commands import run
from appswitch.client import Client
from appswitch.control import client
from appswitch.control.paths import RunDir
from appswitch.control.requests import GetAllowLists
from appswitch.testing import Network, NotReadyError, RunOptions, SwitchError
from support.modes import MODES, MYSELF, ORDINARY, possible
from support.needs import need
from support.program import DEADLINE, wait_until
from support.switch import Switch, pids_with_environment

SOURCES = Path(__file__).with_name("src")
SERVER = [sys.executable, "-S", str(SOURCES / "echo_server.py")]
DENY_ALL = 'default = "deny"'


@pytest.fixture(scope="module")
def shared() -> Iterator[Network]:
    need("busybox")
    with Network() as network:
        yield network
        run_dir = Path(network.run_dir)
        pids = [process["pid"] for process in Client(run_dir).status()["processes"]]
    assert not run_dir.parent.exists()
    assert not [pid for pid in pids if Path(f"/proc/{pid}").exists()]


@pytest.fixture
def network(shared: Network) -> Iterator[Network]:
    with shared.scope() as inner:
        yield inner


def greeting(network: Network, name: str, port: int) -> str:
    return network.run(["busybox", "nc", name, str(port)], input="", capture_output=True, text=True).stdout


@pytest.mark.slow
def test_the_options_are_those_of_run() -> None:
    flags = {option.name for option in run.COMMAND.options} - {"--run-dir"}
    assert {"--" + key.replace("_", "-") for key in RunOptions.__annotations__} == flags


@pytest.mark.extended
def test_start_returns_when_the_program_listens(network: Network) -> None:
    server = network.start([*SERVER, "6379", "hello", "0.3"], name="DB", ready=6379, tag=["tier=data"])
    assert [(row["name"], row["tags"]) for row in Client(network.run_dir).services()] == [("db", ["tier=data"])]
    assert greeting(network, "db", 6379) == "hello"
    assert server.output == "hello is listening\n"
    assert [(flow["client"], flow["verdict"]) for flow in network.flows(to="db:6379")] == [("tests", "allowed")]
    with network.scope() as later:
        assert later.flows() == []


@pytest.mark.slow
def test_start_waits_for_a_health_check(network: Network, tmp_path: Path) -> None:
    script = "sleep 0.3; touch ready; exec sleep 600"
    network.start(["sh", "-c", script], ip="10.1.2.3", health="cmd:test -e ready", cwd=tmp_path)
    assert (tmp_path / "ready").exists()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("args", "options", "message"),
    [
        (["sh", "-c", "echo no config >&2; exit 3"], {}, "exited with code 3 before it was ready.*\nno config"),
        (["no-such-program"], {}, "code 127.*\n.*not found on PATH"),
        (["true"], {"balance": "fastest"}, "code 125.*\n.*--balance"),
        (["sleep", "600"], {"timeout": 0}, "is not ready after 0s, because it"),
    ],
)
def test_an_error_has_the_last_output(network: Network, args: list[str], options: dict, message: str) -> None:
    with pytest.raises(NotReadyError, match=message):
        network.start(args, **options)


@pytest.mark.slow
def test_mistakes_in_a_call_are_explained(network: Network) -> None:
    with pytest.raises(TypeError, match="did you mean 'tag'"):
        network.run(["true"], tags=["a=b"])
    with pytest.raises(ValueError, match="name"):
        network.start(["true"], name="my db")
    with pytest.raises(TypeError, match="list of arguments"):
        network.start("redis-server")
    with pytest.raises(SwitchError, match="No such file"):
        network.run(["true"], cwd="/no/such/folder")
    with pytest.raises(SwitchError, match="not open"):
        Network().run(["true"])


@pytest.mark.slow
def test_a_wrong_value_is_refused_before_anything_starts(network: Network) -> None:
    for value in ("INTERRUPT", 999, None):
        with pytest.raises(ValueError, match="stop_signal takes a signal's number or one of TERM, INT"):
            network.start(["sleep", "600"], ready="start", stop_signal=value)
    for method in (network.start, network.run):
        with pytest.raises(TypeError, match="timeout takes a number of seconds"):
            method(["sleep", "600"], timeout="5s")
    with pytest.raises(ValueError, match="port takes a number"):
        network.address("db", "redis")


@pytest.mark.slow
def test_signals_have_the_names_of_app_toml(network: Network) -> None:
    stopped = network.start(["sleep", "600"], ready="start", stop_signal="sigusr1")
    stopped.stop()
    killed = network.start(["sleep", "600"], ready="start")
    killed.send_signal("KILL")
    assert (stopped.returncode, killed.wait()) == (-signal.SIGUSR1, -signal.SIGKILL)


@pytest.mark.slow
def test_the_handle_works_like_popen(network: Network) -> None:
    pipe = subprocess.PIPE
    cat = network.start(["cat"], ready="start", stdin=pipe, stdout=pipe, text=True)
    assert cat.poll() is None
    with pytest.raises(subprocess.TimeoutExpired):
        cat.wait(0.01)
    assert cat.communicate("x" * 500_000) == ("x" * 500_000, None)
    assert cat.returncode == 0
    sleeper = network.start(["sleep", "600"], ready="start")
    sleeper.kill()
    assert sleeper.wait() == -signal.SIGKILL


@pytest.mark.slow
def test_run_works_like_subprocess_run(network: Network, tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    script = ["/bin/sh", "-c", "echo $WORD $PWD; echo bad >&2; exit 4"]
    result = network.run(script, env={"WORD": "good"}, cwd=tmp_path, capture_output=True)
    assert (result.returncode, result.stdout, result.stderr) == (4, f"good {tmp_path}\n".encode(), b"bad\n")
    with pytest.raises(subprocess.CalledProcessError):
        network.run(script, check=True)
    assert capfd.readouterr().err == "bad\n"
    with pytest.raises(subprocess.TimeoutExpired):
        network.run(["sleep", "600"], timeout=0.05, capture_output=True)


@pytest.mark.slow
def test_the_end_of_a_scope_stops_its_daemons_only(network: Network) -> None:
    kept = network.start(["sleep", "600"], ready="start")
    with network.scope() as inner:
        inner.start(["busybox", "httpd", "-p", "80"], name="web", env={**os.environ, "DAEMON_OF": network.run_dir})
        assert pids_with_environment(f"DAEMON_OF={network.run_dir}")
    assert not pids_with_environment(f"DAEMON_OF={network.run_dir}")
    assert kept.poll() is None


@pytest.mark.slow
@pytest.mark.security
@pytest.mark.skipif(MYSELF.uid != 0, reason="two users are needed")
def test_an_address_admits_only_its_own_user(network: Network) -> None:
    def greeting_for(uid: int, address: tuple[str, int]) -> bytes:
        with socket.socket() as sock, suppress(ConnectionResetError):
            os.fchown(sock.fileno(), uid, -1)
            sock.settimeout(DEADLINE)
            sock.connect(address)
            return sock.recv(9)
        return b""

    network.start([*SERVER, "80", "db"], name="db")
    private, public = network.address("db", 80), network.address("db", 80, all_users=True)
    assert [greeting_for(uid, private) for uid in (0, ORDINARY.uid)] == [b"db", b""]
    assert [greeting_for(uid, public) for uid in (0, ORDINARY.uid)] == [b"db", b"db"]
    with Network() as other:
        for (host, port), expected in ((private, b""), (public, b"db")):
            done = other.run(["busybox", "nc", host, str(port)], host_port=port, input=b"", capture_output=True)
            assert done.stdout == expected


@pytest.mark.extended
def test_an_address_leads_from_outside_to_an_application(network: Network, tmp_path: Path) -> None:
    (tmp_path / "app.toml").write_text(f"name = 'shop'\n[api]\nrun = {[*SERVER, '80', 'api']}\nready = 80\n")
    app = network.up(tmp_path)
    host, port = network.address(app.name, 80)
    assert (app.name, host) == ("shop", "127.0.0.1")
    with socket.create_connection((host, port), DEADLINE) as sock:
        sock.sendall(b" echo")
        sock.shutdown(socket.SHUT_WR)
        assert sock.makefile().read() == "api echo"
    app.stop()
    assert "api is listening" in app.output
    with pytest.raises(ConnectionResetError), socket.create_connection((host, port), DEADLINE) as sock:
        sock.recv(1)


@pytest.mark.extended
def test_a_caller_outside_is_told_of_a_busy_port(network: Network, tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as other:
        port = other.getsockname()[1]
        command = [*SERVER, str(port), "web"]
        (tmp_path / "app.toml").write_text(
            f"[db]\nrun = {[*SERVER, '80', 'db']}\n[web]\nrun = {command}\nopen = {port}\n"
        )
        with pytest.raises(NotReadyError, match=f"port {port} of this host .* is in use") as failure:
            network.up(tmp_path, name="refused")
        assert "stays up" not in str(failure.value)
        (tmp_path / "Procfile").write_text(f"web: {shlex.join(command)}\n")
        with pytest.warns(RuntimeWarning, match=f"port {port} of this host leads to another program"):
            network.up(tmp_path / "Procfile", name="warned", env=os.environ | {"PORT": str(port)})


@pytest.mark.slow
@pytest.mark.security
def test_a_policy_ends_with_its_scope(network: Network) -> None:
    network.start([*SERVER, "80", "hello"], name="web")
    with network.scope() as outer:
        outer.apply_policy(DENY_ALL)
        with outer.scope() as inner:
            inner.apply_policy('default = "allow"')
            assert greeting(inner, "web", 80) == "hello"
        assert greeting(outer, "web", 80) == ""
        assert [flow["service"] for flow in outer.flows(verdict="denied")] == ["web"]
        with pytest.raises(SwitchError, match="write group, allow or deny"):
            outer.apply_policy('default = "maybe"')
    assert greeting(network, "web", 80) == "hello"


def test_a_fault_counts_its_hits_and_ends_with_its_scope(network: Network) -> None:
    network.start([*SERVER, "80", "hello"], name="web")
    with network.scope() as inner:
        with pytest.warns(RuntimeWarning, match="no program tests runs"):
            fault = inner.fault("web:80", from_="tests", refuse=True)
        assert (fault.hits, greeting(inner, "web", 80), fault.hits) == (0, "", 1)
        with pytest.raises(ValueError, match="one of"):
            inner.fault("web", refuse=True, hang=True)
        with pytest.raises(SwitchError, match="rate"):
            inner.fault("web", refuse=True, rate=2)
    assert (greeting(network, "web", 80), fault.hits) == ("hello", 1)


@pytest.mark.slow
@pytest.mark.security
def test_a_program_cannot_use_the_manager(network: Network) -> None:
    """It could else start a program without its allow list or sandbox."""
    environment = f"PYTEST_APPSWITCH={Path(network.run_dir).parent}"
    script = "from appswitch.testing import Network; Network().__enter__().run(['true'])"
    result = network.run(["env", environment, sys.executable, "-c", script], egress_allow="none", capture_output=True)
    assert b"cannot control that network" in result.stderr


@pytest.mark.slow
def test_an_error_says_why_the_switch_cannot_start(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("APPSWITCH_RANGE", "nonsense")
    with pytest.raises(SwitchError, match=r"the private switch cannot start: .*nonsense"), Network():
        pass


@pytest.mark.extended
@pytest.mark.parametrize("mode", [mode for mode in possible() if mode == MODES[1]], ids=str, indirect=True)
def test_nothing_stays_after_the_owner_is_killed(new_switch: Callable[..., Switch], appswitch_command) -> None:
    need("busybox")
    place = new_switch()
    user = place.mode.program_owner
    (place.work / "owner.py").write_text((SOURCES / "owner.py").read_text())
    python = appswitch_command(user).with_name("python")
    owner = place.start([str(python), "owner.py"], "owner", user, {"OWNED_BY": str(place.base)})
    run_dir = Path(owner.wait_output(r"open in (\S+)\n")[1])
    assert len(pids_with_environment(f"OWNED_BY={place.base}")) > 8
    owner.kill()
    wait_until(lambda: not pids_with_environment(f"OWNED_BY={place.base}"), lambda: "all processes to end")
    assert not run_dir.parent.exists()
    assert sorted(path.name for path in place.work.iterdir()) == ["app.toml", "owner.py"]


@pytest.mark.security
def test_an_empty_allow_list_allows_nothing(network: Network) -> None:
    network.start(["sleep", "600"], name="closed", ready="start", egress_allow=[])
    [row] = client.request(RunDir(network.run_dir), GetAllowLists(target="closed"))["result"]
    assert row["entries"] == []
