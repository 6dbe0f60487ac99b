"""`kubernetes install` and `uninstall`, on a node that consists of namespaces and has a real containerd."""

import shlex
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from appswitch.features.containers.install import FOLDER, RUNTIME
from appswitch.features.kubernetes.install import CURRENT, HOME, RELEASES
from external.containers.machine import Machine

pytestmark = pytest.mark.slow

RELEASE = RELEASES / "test"
SOCKET, CONFIG = "/run/other.sock", "/etc/containerd/config.toml"
SETTINGS = f"""version = 2
root = "/run/containerd-data"
disabled_plugins = ["io.containerd.internal.v1.opt"]
grpc = {{ address = "{SOCKET}" }}
"""
# Machine has overlays on the other folders that the installer writes to. /run/container is the container's /opt.
OVERLAYS = """
overlay() {
  mkdir -p $2 /run/upper$2 /run/work$2
  mount -t overlay -o lowerdir=$1,upperdir=/run/upper$2,workdir=/run/work$2 none $2
}
overlay /opt /run/container
overlay /opt /opt
overlay /usr/local /usr/local
"""
PROBE = f"{shlex.quote(sys.executable)} -m appswitch.features.kubernetes.probe"


def write_release(folder: Path) -> None:
    """Write what stands in for the image's release: a virtual environment that has the libraries of ours."""
    (folder / "bin").mkdir(parents=True)
    shutil.copy(Path(sys.prefix, "pyvenv.cfg"), folder)
    (folder / "lib").symlink_to(Path(sys.prefix, "lib"))
    (folder / "bin/python3").symlink_to(Path(sys.executable).resolve())
    command = folder / "bin/appswitch"
    command.write_text(f"#!{RELEASE}/bin/python3\nfrom appswitch.__main__ import main\nraise SystemExit(main())\n")
    command.chmod(0o755)


@pytest.fixture
def node(engines: None) -> Iterator[Machine]:
    with Machine() as machine:
        write_release(machine.folder / "image" / RELEASE.relative_to("/opt"))
        (machine.folder / "config.toml").write_text(SETTINGS)
        machine.sh(f"{OVERLAYS}\ncp -a image/. /run/container; cp config.toml {CONFIG}")
        machine.sh("containerd &>containerd.log &")
        machine.until("grep 'successfully booted' containerd.log")
        yield machine


def in_container(arguments: str) -> str:
    """Return the command line of `appswitch kubernetes` in a mount namespace that has the image."""
    script = f"mount --bind /run/container /opt; exec {RELEASE}/bin/appswitch kubernetes {arguments}"
    return f"APPSWITCH_WORKERS=1 unshare --mount sh -ec {shlex.quote(script)}"


def written_files(node: Machine) -> str:
    return node.sh("find /run/upper/{etc,opt,usr,var} /etc/containerd ! -type d -o -name '*appswitch*' | sort")


def test_install_sets_up_the_node_and_uninstall_undoes_it(node: Machine) -> None:
    before = written_files(node)
    node.sh(f"{in_container(f'install --containerd {SOCKET} --status-file status')} &>install.log & echo $! >pid")
    node.until("test -e status || ! kill -0 $(<pid)")
    node.sh(f"{PROBE} ready status; appswitch status; test -x {FOLDER}/{RUNTIME}")
    assert node.sh(f"readlink -e {CURRENT}") == str(RELEASE)
    node.until(f"grep BinaryName:{FOLDER}/{RUNTIME} containerd.log")  # it was restarted, and has logged its runtimes

    uninstall = in_container(f"uninstall --containerd {SOCKET}")
    assert "the DaemonSet appswitch still runs here" in node.refusal(uninstall)
    node.sh("kill $(<pid); tail --pid $(<pid) -s 0.1 -f /dev/null; appswitch status")
    assert "This node has no AppSwitch." in node.sh(uninstall)
    assert (written_files(node), node.sh(f"cat {CONFIG}")) == (before, SETTINGS.strip())
    assert not node.run_dir.exists()
    node.sh(f"ctr --address {SOCKET} version")


def test_on_host_acts_where_it_runs_instead_of_entering_the_node(node: Machine) -> None:
    node.sh(in_container(f"install --on-host --containerd {SOCKET}"))
    node.sh(f"test -L /run/container/appswitch/current; test ! -e {HOME}; appswitch status; grep {RUNTIME} {CONFIG}")
    node.sh(in_container(f"uninstall --on-host --containerd {SOCKET}"))
    node.sh("test ! -e /run/container/appswitch")
    assert node.sh(f"cat {CONFIG}") == SETTINGS.strip()
