"""Removing the deb, and the checklist of docs/installing.md, under a real systemd: `make check WHAT=packages`."""

import shlex
from collections.abc import Iterator

import pytest

from external.installed import systems
from external.installed.systems import System
from support.manual import code_blocks

ENGINE_FILES = {
    "docker": "/etc/docker/daemon.json",
    "podman": "/etc/containers/containers.conf.d/appswitch.conf",
    "containerd": "/etc/containerd/config.toml",
}
USE = """
mkdir -p shop .config/appswitch/profiles
cd shop
echo 'web: python3 -m http.server $PORT' >Procfile
appswitch app up -d
echo 'sandbox = true' >../.config/appswitch/profiles/agent.toml
appswitch run --profile agent -- sh -c 'touch ~/login'
"""
#: Prints whatever has our name: files, settings, processes, network devices and firewall tables.
REMAINS = """
find /etc /home /opt /root /run /tmp /usr /var /dev/shm /sys/fs/cgroup -iname '*appswitch*'
grep -rls appswitch /etc /home /root --exclude=group- --exclude=gshadow-
grep -s appswitch /proc/[0-9]*/comm /proc/net/dev /proc/mounts
nft list tables
"""


@pytest.fixture
def system() -> Iterator[System]:
    with systems.running(systems.provisioned("bookworm"), *systems.SYSTEMD) as system:
        system.until("systemctl is-active basic.target", "active")
        system("dpkg -i /mnt/*.deb; systemctl start dbus systemd-logind systemd-user-sessions")
        for engine in ENGINE_FILES:
            system(f"appswitch container install {engine} --runc true")
        yield system


def as_user(script: str) -> str:
    return f"su -l ann -c {shlex.quote(f'set -e; {script}')}"


def test_removing_the_package_warns_of_each_engine_that_has_the_runtime(system: System) -> None:
    assert "still has the runtime" not in system("dpkg -i /mnt/*.deb"), "an upgrade warns"
    output = system("dpkg --remove appswitch")
    for file in ENGINE_FILES.values():
        assert f"still has the runtime appswitch, in {file}." in output


def test_the_checklist_leaves_nothing(system: System) -> None:
    system("echo 'APT::Get::Assume-Yes true;' >/etc/apt/apt.conf.d/yes")
    system("ip link add eth0 up type veth peer name eth1; ip link set eth1 up; ip addr add 10.77.0.1/24 dev eth0")
    system.write("/etc/appswitch/appswitch.toml", 'node-interface = "eth0"\nsecure = true\n')
    system("systemctl enable --now appswitch; appswitch run --generator kernel -- true")
    system("useradd -m -s /bin/bash ann; loginctl enable-linger ann")
    system.write("/home/ann/.config/appswitch/appswitch.toml", 'node-interface = "lo"\ngossip-port = 7950\n')
    system("chown -R ann /home/ann")
    system(as_user(f"systemctl --user enable --now appswitch; {USE}"))
    system("test -e /var/lib/appswitch/cluster.json; test -e /home/ann/.local/state/appswitch/cluster.json")

    for line in "\n".join(code_blocks("installing.md", "Uninstall")).splitlines():
        if line == "sudo appswitch leave":
            line += " --force"  # as the text says for an admin host
        command = line.removeprefix("sudo ") if line.startswith("sudo ") else as_user(line)
        assert "still has the runtime" not in system(command, None if line.startswith("grep") else 0)
    assert system(f"set +e; {REMAINS}") == ""
