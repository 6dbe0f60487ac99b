"""`appswitch container`, and whom runtime and switch serve."""

import json
import os
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from appswitch.cli.checks import engines as checks
from appswitch.features.containers import install
from appswitch.features.containers.engines.settings import ENGINES, edited
from support.switch import Switch

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("runtime")]

CRI = 'plugins."io.containerd.grpc.v1.cri".containerd.runtimes'
FILES = {
    "docker": '{\n    "debug": true\n}\n',
    "podman": '# mine\n[engine.runtimes]\nkata = ["/kata"]\n',
    "containerd": f"version = 2 # mine\n[{CRI}.runc.options]\nSystemdCgroup = true\n",
}
ASK = """
import socket, sys
sock = socket.socket(socket.AF_UNIX)
sock.connect(sys.argv[1])
sock.send(len(sys.argv[2]).to_bytes(4, "big") + sys.argv[2].encode())
print(sock.recv(999))
"""


def container(folder: Path, *words: str, runtime: str = "runtime") -> subprocess.CompletedProcess[str]:
    places = ["--config", folder / "daemon.json", "--dir", folder / runtime]
    runc = ["--runc", "true"] if words[0] == "install" else []
    command = [Path(sys.executable).with_name("appswitch"), "container", *places, *runc, *words]
    return subprocess.run(command, capture_output=True, text=True, env={"PATH": os.defpath})


@pytest.mark.parametrize("engine", FILES)
@pytest.mark.parametrize(("mark", "end"), [(b"", "\n"), (b"\xef\xbb\xbf", "\r\n")])
def test_settings_are_kept_and_the_change_can_be_repeated_and_undone(engine: str, mark: bytes, end: str) -> None:
    before = FILES[engine].replace("\n", end).encode()
    after = edited(ENGINES[engine], mark + before, "/ours")
    assert "/ours" in str((json if engine == "docker" else tomllib).loads(after.decode()))
    assert after.count(b"SystemdCgroup") == 2 * before.count(b"SystemdCgroup")
    assert edited(ENGINES[engine], after, "/ours") == after
    assert edited(ENGINES[engine], after, None) == before


def test_install_shows_the_change_and_how_to_undo_it(tmp_path: Path) -> None:
    file = tmp_path / "daemon.json"
    file.write_text(FILES["docker"])
    file.chmod(0o600)
    assert '+    "runtimes"' in container(tmp_path, "install", "docker", "--dry-run").stdout
    assert list(tmp_path.iterdir()) == [file]
    assert f"container uninstall docker --config {file}" in container(tmp_path, "install", "docker").stdout
    assert '-    "runtimes"' in container(tmp_path, "uninstall", "docker").stdout
    assert (file.read_text(), file.stat().st_mode & 0o777) == (FILES["docker"], 0o600)


def test_options_reach_the_runtimes_settings_and_a_dry_run_removes_nothing(tmp_path: Path) -> None:
    naming = "--names", "flat", "--bridge-names", "containers", "--service-scope", "cluster"
    assert container(tmp_path, "install", "docker", "--wait", "7", *naming).returncode == 0
    _, runc, *rest = (tmp_path / "runtime/settings").read_text().splitlines()
    assert (Path(runc).name, rest) == ("true", ["7", "flat", "containers", "cluster"])
    installed = (tmp_path / "daemon.json").read_text()
    assert '"runtimes"' in container(tmp_path, "uninstall", "docker", "--dry-run").stdout
    assert (tmp_path / "daemon.json").read_text() == installed
    assert f"Remove {tmp_path}/runtime when" in container(tmp_path, "uninstall", "docker").stdout


@pytest.mark.parametrize(("data", "cause"), [(b"{,}", "line 1"), (b"[]", "table"), ("{}".encode("utf-16"), "UTF-8")])
def test_a_damaged_file_is_refused_with_the_cause(tmp_path: Path, data: bytes, cause: str) -> None:
    (tmp_path / "daemon.json").write_bytes(data)
    done = container(tmp_path, "install", "docker")
    assert (done.returncode, done.stderr.count("\n")) == (1, 1)
    assert cause in done.stderr
    assert not (tmp_path / "runtime").exists()


def test_the_runtime_is_not_put_where_others_can_replace_it(tmp_path: Path) -> None:
    tmp_path.chmod(0o777)
    assert "others can write" in container(tmp_path, "install", "docker").stderr


@pytest.mark.security
def test_commands_that_would_bypass_the_switch_are_refused(tmp_path: Path) -> None:
    container(tmp_path, "install", "docker", "--run-dir", str(tmp_path.parent), "--wait", "0")
    for command in ("run", "restore", "create"):
        line = [tmp_path / "runtime/appswitch-runc", "--log", tmp_path / command, command, "id"]
        assert subprocess.run(line, env={"LISTEN_FDS": "1"}, capture_output=True).returncode == 1
        assert "this runtime has no" in json.loads((tmp_path / command).read_text())["msg"]


@pytest.mark.security
def test_only_root_has_containers(switch: Switch, python: str, tmp_path: Path) -> None:
    person = switch.mode.program_owner
    for request in ({"op": "container"}, {"op": "register", "pid": 1, "container": ["id", "", "", None]}):
        asking = switch.start([python, "-c", ASK, f"{switch.run_dir}/control.sock", json.dumps(request)], "ask", person)
        assert asking.wait() == 0
        assert ("run as root" in asking.output()) == (person.uid != 0)
    container(tmp_path, "install", "docker", "--run-dir", str(switch.run_dir))
    said = subprocess.run([tmp_path / "runtime/appswitch-runc", "create"], capture_output=True, text=True).stderr
    assert ("is not root's" if switch.mode.switch_owner.uid else "does not know this command line") in said


@pytest.mark.extended
def test_names_are_scoped_in_a_new_installation_and_change_only_by_the_flag(tmp_path: Path) -> None:
    def names(*words: str, folder: str = "runtime") -> tuple[bool, bool]:
        said = container(tmp_path, "install", "docker", *words, runtime=folder).stdout
        return "Names are scoped" in said, install.has_scoped_names(tmp_path / folder)

    assert names() == names() == (True, True)
    assert names("--names", "flat") == names() == (False, False)
    settings = tmp_path / "runtime/settings"
    settings.write_text(settings.read_text().removesuffix("flat\noutside\n"))  # as released versions wrote it
    assert names() == names(folder="moved") == (False, False)
    assert names("--names", "scoped") == (True, True)
    assert "scoped or flat" in container(tmp_path, "install", "docker", "--names", "other").stderr


@pytest.mark.extended
def test_an_existing_installation_keeps_its_names_on_the_default_bridge(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(checks, "ENGINES", {"docker": ENGINES["docker"]._replace(file=str(tmp_path / "daemon.json"))})

    def outside_first(*words: str) -> set[bool]:
        said = container(tmp_path, "install", "docker", *words).stdout
        has_note = any("--bridge-names" in str(finding) for finding in checks.containers(None))
        return {install.has_outside_first(tmp_path / "runtime"), "--bridge-names" not in said, not has_note}

    assert outside_first() == {True}
    settings = tmp_path / "runtime/settings"
    settings.write_text(settings.read_text().removesuffix("outside\nhost\n"))  # as released versions wrote it
    assert outside_first() == {False}
    assert outside_first("--bridge-names", "outside") == outside_first() == {True}
    assert "outside or containers" in container(tmp_path, "install", "docker", "--bridge-names", "x").stderr


@pytest.mark.extended
def test_an_existing_installation_keeps_sharing_its_services_with_a_warning(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(checks, "ENGINES", {"docker": ENGINES["docker"]._replace(file=str(tmp_path / "daemon.json"))})

    def is_local(*words: str) -> set[bool]:
        said = container(tmp_path, "install", "docker", *words).stdout
        has_note = any("--service-scope" in str(finding) for finding in checks.containers(None))
        return {install.has_local_services(tmp_path / "runtime"), "--service-scope" not in said, not has_note}

    assert is_local() == {True}
    settings = tmp_path / "runtime/settings"
    settings.write_text(settings.read_text().removesuffix("host\n"))  # as version 0.4.0 wrote it
    assert is_local() == {False}
    assert is_local("--service-scope", "host") == is_local() == {True}
    assert is_local("--service-scope", "cluster") == is_local() == {False}


@pytest.mark.parametrize("engine", FILES)
def test_doctor_finds_flat_names_by_the_engines_settings(tmp_path: Path, monkeypatch, engine: str) -> None:
    monkeypatch.setattr(checks, "ENGINES", {engine: ENGINES[engine]._replace(file=str(tmp_path / "daemon.json"))})
    assert list(checks.containers(None)) == []
    container(tmp_path, "install", engine, "--names", "flat")
    [finding] = checks.containers(None)
    assert finding.state == "note"
    assert f"container install {engine} --dir {tmp_path}/runtime --names scoped" in finding.fix
    container(tmp_path, "install", engine, "--names", "scoped")
    assert [finding.state for finding in checks.containers(None)] == ["ok"]
    (tmp_path / "runtime/settings").unlink()
    assert [finding.state for finding in checks.containers(None)] == ["problem"]


@pytest.mark.parametrize("version", [3, 4])
def test_later_versions_of_containerds_settings(version: int) -> None:
    after = tomllib.loads(edited(ENGINES["containerd"], f"version = {version}\n".encode(), "/ours").decode())
    runtimes = after["plugins"]["io.containerd.cri.v1.runtime"]["containerd"]["runtimes"]
    assert runtimes["appswitch"]["options"]["BinaryName"] == "/ours"


@pytest.mark.parametrize(
    "text", ['disabled_plugins = ["cri"]', 'version = 2\ndisabled_plugins = ["io.containerd.grpc.v1.cri"]']
)
def test_containerd_without_cri_is_refused(text: str) -> None:
    with pytest.raises(ValueError, match="disabled_plugins"):
        edited(ENGINES["containerd"], text.encode(), "/ours")
