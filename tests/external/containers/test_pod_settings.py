"""`container install containerd`, judged by containerd's own `config dump`. CONTAINERD may name another version."""

import os
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from appswitch.features.containers import install
from appswitch.features.containers.engines.settings import cri_runtimes

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("engines")]

CONTAINERD = os.environ.get("CONTAINERD", "containerd")
CRI = 'plugins."io.containerd.grpc.v1.cri".containerd'
MAIN = f'version = 2\nimports = ["FOLDER/conf.d/*.toml"]\n[{CRI}]\nsnapshotter = "native"\n'
GPU = f"""version = 2
[{CRI}]
default_runtime_name = "gpu"
[{CRI}.runtimes.gpu]
runtime_type = "io.containerd.runc.v2"
base_runtime_spec = "/etc/containerd/base.json"
pod_annotations = ["gpu.*"]
options = {{ systemdCgroup = true, BinaryName = "/usr/bin/true" }}
"""


def container(folder: Path, action: str, program: object = CONTAINERD) -> subprocess.CompletedProcess[str]:
    places = ["--config", folder / "config.toml", "--dir", folder / "runtime"]
    if action == "install":
        places += ["--run-dir", folder / "run", "--containerd", program]
    command = [Path(sys.executable).with_name("appswitch"), "container", action, "containerd", *places]
    return subprocess.run(command, capture_output=True, text=True)


def runtimes(folder: Path) -> dict:
    dump = subprocess.check_output([CONTAINERD, "-c", folder / "config.toml", "config", "dump"], text=True)
    return cri_runtimes(tomllib.loads(dump))


def contents(folder: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in folder.rglob("*.toml")}


@pytest.fixture
def node(tmp_path: Path) -> Path:
    (tmp_path / "conf.d").mkdir()
    (tmp_path / "config.toml").write_text(MAIN.replace("FOLDER", str(tmp_path)))
    return tmp_path


@pytest.mark.extended
def test_the_runtime_copies_the_default_one_even_if_a_drop_in_arrives_later(node: Path) -> None:
    before = contents(node)
    assert container(node, "install").returncode == 0
    assert runtimes(node).keys() == {"runc", "appswitch"}
    assert "is unchanged" in container(node, "install").stdout

    (node / "conf.d/99-gpu.toml").write_text(GPU)
    assert "calls /usr/bin/true" in container(node, "install").stderr
    ours = runtimes(node)["appswitch"]
    assert ours["options"] == {"BinaryName": f"{node}/runtime/appswitch-runc", "systemdCgroup": True}
    assert (ours["base_runtime_spec"], ours["pod_annotations"]) == (
        "/etc/containerd/base.json",
        ["gpu.*", "appswitch.*"],
    )

    assert container(node, "uninstall").returncode == 0
    assert contents(node) == before | {node / "conf.d/99-gpu.toml": GPU.encode()}
    (node / "runtime/settings").unlink()
    assert container(node, "install").returncode == 0
    assert install.runc_of(node / "runtime") == "/usr/bin/true"


def test_a_change_without_effect_is_undone(node: Path) -> None:
    """This containerd reads other settings than those that it is given."""
    program, before = node / "containerd", contents(node)
    program.write_text(f"#!/bin/sh\nexec {CONTAINERD} config default\n")
    program.chmod(0o755)
    done = container(node, "install", program)
    assert (done.returncode, done.stdout) == (1, "")
    assert "the change was undone" in done.stderr
    assert contents(node) == before
    assert not (node / "runtime").exists()


def test_settings_that_containerd_rejects_are_not_changed(node: Path) -> None:
    (node / "conf.d/bad.toml").write_text("version = 2\nroot = 5\n")
    before = contents(node)
    assert "config dump` failed" in container(node, "install").stderr
    assert contents(node) == before
