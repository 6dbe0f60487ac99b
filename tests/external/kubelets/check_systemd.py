"""The installer on a node with a real systemd, whose Debian has another C library than the image, and no Python."""

import json
import tarfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from external.installed import systems
from external.installed.systems import System
from external.kubelets.lab import IMAGE

#: As the DaemonSet's container: its own root, mounts and control group, with the host's PIDs.
INSTALL = (
    "systemd-run --wait --pipe --quiet --collect -p RootDirectory=/image -p MountAPIVFS=yes "
    "-E APPSWITCH_METRICS=9100 $(cd /image; echo /$(echo opt/appswitch/releases/*))/bin/appswitch kubernetes install"
)
DROP_IN = """version = 2
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
"""
PACKAGES = "systemd dbus containerd runc"
PROCESSES = "systemctl show --value -p MainPID containerd appswitch"


@pytest.fixture(scope="module")
def system() -> Iterator[System]:
    masks = [f"systemd.mask={name}" for name in ("timers.target", "systemd-binfmt.service", "systemd-sysctl.service")]
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(systems, "DIST", IMAGE.parent)  # what the system finds in /mnt
        with systems.running(_root(), "/lib/systemd/systemd", "--unit=basic.target", *masks) as made:
            _prepare(made)
            yield made


def _root() -> Path:
    """It is kept for the next run."""
    root = systems.CHECKOUT / "build/roots/node"
    if not (root / "made").exists():
        systems.bootstrap(root, "trixie")
        systems._download(root, PACKAGES)
        with systems.running(root, keep=True) as made:
            made(f"{systems.INSTALL} {PACKAGES}; touch /made")
    return root


def _prepare(made: System) -> None:
    made.until("systemctl is-active basic.target", "active")
    with tarfile.open(IMAGE) as archive:
        [layer] = json.load(archive.extractfile("manifest.json"))[0]["Layers"]
    made(f"mkdir /image; tar -xOf /mnt/{IMAGE.name} {layer} | tar -xC /image; systemctl start dbus containerd")


def test_the_switch_becomes_a_unit_and_a_second_run_restarts_nothing(system: System) -> None:
    containerd = system("systemctl show --value -p MainPID containerd")
    system(INSTALL)
    assert system("systemctl is-active appswitch; systemctl is-enabled appswitch") == "active\nenabled"
    status = json.loads(system("/opt/appswitch/current/bin/appswitch status -o json"))
    for process in status["processes"]:
        assert system(f"grep ^0: /proc/{process['pid']}/cgroup").endswith("/appswitch.service")
    assert system("cat </dev/null >/dev/tcp/127.0.0.1/9100; containerd config dump | grep -c appswitch-runc") == "1"
    before = system(PROCESSES)
    assert containerd not in before.split()
    system(INSTALL)
    assert system(PROCESSES) == before


def test_a_later_drop_in_gets_the_runtime_and_uninstalling_leaves_nothing(system: System) -> None:
    system.write("/etc/containerd/gpu.toml", DROP_IN)
    system("""sed -i '1i imports = ["gpu.toml"]' /etc/containerd/config.toml""")
    system(INSTALL)
    assert system("containerd config dump | grep -c appswitch-runc") == "1"
    system(INSTALL.replace("kubernetes install", "kubernetes uninstall"))
    places = "/opt /run /var/lib /usr/local/libexec /etc/systemd/system /etc/systemd/system/*.wants"
    assert system(f"grep -r appswitch /etc/containerd || ls {places} | grep appswitch", 1) == ""
    assert system("systemctl is-active containerd") == "active"
