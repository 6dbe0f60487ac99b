"""Installs the DaemonSet image's release on the node: its files, the switch, and containerd's runtime.

A release is a directory with its own Python and libraries. It has the same path in the image and on the host, and its
name ends with a digest of its contents. Every step is idempotent.
"""

from __future__ import annotations

import os
import re
import shutil
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import NoReturn

from appswitch.control import client, paths
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.kubernetes import host
from appswitch.linux import storage

HOME = Path("/opt/appswitch")
RELEASES = HOME / "releases"
#: A link to the release that was last installed in full.
CURRENT = HOME / "current"
#: The path, within a release, of the unit file from `packaging/systemd`.
UNIT_TEMPLATE = "share/appswitch.service"
_UNIT = Path("/etc/systemd/system/appswitch.service")
#: A copy of the settings that containerd is running with. It exists only from before a change until the restart.
_LOADED_CONFIG = HOME / "containerd-loaded.toml"
_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


def own_release() -> Path:
    """Return the directory of the running release. Raises SwitchError if this is not the image's AppSwitch."""
    release = Path(sys.executable).parents[1]
    if release.parent != RELEASES:
        raise SwitchError("only the DaemonSet's image can install a node: see docs/kubernetes.md")
    return release


def move_to_host(arguments: list[str], settings: Mapping[str, str]) -> NoReturn:
    """Copy the release to the host, and execute `appswitch` there with the environment variables in `settings`."""
    release = own_release()
    if os.path.samefile("/", host.ROOT) and os.getpid() == 1:
        raise SwitchError("the installer cannot see the node: its pod needs `hostPID: true`")
    release_fd = os.open(release, os.O_RDONLY | os.O_DIRECTORY)
    host.enter()
    if not release.exists():
        os.fchdir(release_fd)
        partial = release.with_name(f".{release.name}")
        shutil.rmtree(partial, ignore_errors=True)
        shutil.copytree(".", partial, symlinks=True)
        os.sync()
        partial.rename(release)
        os.chdir("/")
    command = str(release / "bin/appswitch")
    os.execve(command, [command, *arguments], {"PATH": _PATH, "LANG": "C.UTF-8", **settings})


def set_up(containerd_socket: str, settings: Mapping[str, str]) -> None:
    """Install the release; call this on the host. Raises SwitchError or OSError."""
    release, previous = own_release(), CURRENT.resolve()
    containerd = host.Containerd.find(containerd_socket)
    os.environ["PATH"] = f"{containerd.environment.get('PATH', _PATH)}:{_PATH}"  # to find containerd's runc
    _start_switch(release, settings, upgrade=previous != release)  # first, so that the runtime never runs without it
    _add_runtime(release, containerd)
    if previous != release:
        link = CURRENT.with_name(".current")
        link.unlink(missing_ok=True)
        link.symlink_to(release)
        link.replace(CURRENT)
        for old in set(RELEASES.iterdir()) - {release, previous}:  # an old gateway process may still use `previous`
            shutil.rmtree(old)


def _start_switch(release: Path, settings: Mapping[str, str], *, upgrade: bool) -> None:
    """Start the switch, as a systemd unit if possible, or upgrade the running one."""
    command = release / "bin/appswitch"
    run_dir = RunDir(settings.get(paths.RUN_DIR_VARIABLE, paths.SYSTEM_RUN_DIR))
    is_up = client.is_up(run_dir, uid=0)
    if host.has_systemd():
        text = unit((release / UNIT_TEMPLATE).read_text(), command, settings)
        if upgrade or not is_up or not _UNIT.exists() or _UNIT.read_text() != text:
            storage.write_atomically(str(_UNIT), text.encode())
            host.run("systemctl", "daemon-reload")
            host.run("systemctl", "enable", _UNIT.name)
            host.run("systemctl", "restart", _UNIT.name)  # upgrades a running switch in place
    elif not is_up:
        host.run(command, "up")
    elif upgrade:
        host.run(command, "up", "--upgrade", "--keep-settings")


def unit(template: str, command: Path, settings: Mapping[str, str]) -> str:
    """Return the unit file from the template, with this command path and these environment variables."""
    lines = ["[Service]"]
    for name, value in sorted(settings.items()):
        quoted = f"{name}={value}".replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n").replace("%", "%%")
        lines.append(f'Environment="{quoted}"')
    text = re.sub(r"(?m)^(Exec\w+=)appswitch ", lambda match: f"{match[1]}{command} ", template)
    return text.replace("[Service]", "\n".join(lines))


def _add_runtime(release: Path, containerd: host.Containerd) -> None:
    """Register our runtime in containerd's settings, and restart containerd if they have changed."""
    config = containerd.config
    if not _LOADED_CONFIG.exists():
        storage.write_atomically(str(_LOADED_CONFIG), config.read_bytes() if config.exists() else b"")
    host.run(release / "bin/appswitch", "container", "install", "containerd", "--config", config)
    if config.read_bytes() != _LOADED_CONFIG.read_bytes():
        print("Restarting containerd, because its settings have changed.", flush=True)
        containerd.restart()
    _LOADED_CONFIG.unlink()
