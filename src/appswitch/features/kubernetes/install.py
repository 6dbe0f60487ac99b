"""Installs the DaemonSet image's release on the node: its files, the switch, and containerd's runtime.

A release is a directory with its own Python and libraries. It has the same path in the image and on the host, and its
name ends with a digest of its contents. Every step is idempotent.
"""

import fcntl
import json
import os
import re
import shutil
import sys
from collections.abc import Mapping
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import NoReturn

from appswitch.control import client, paths
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.features.containers import install as runtime
from appswitch.features.containers.engines import containerd as containerd_settings
from appswitch.features.containers.engines.settings import cri_runtimes
from appswitch.features.kubernetes import host, obstacles
from appswitch.features.secure.files import trust_file
from appswitch.features.secure.router.identity import HostCredentials
from appswitch.linux import libc, storage
from appswitch.switch import startup
from appswitch.switch.cleanup import remove_run_dir

HOME = Path("/opt/appswitch")
RELEASES = HOME / "releases"
#: A link to the release that was last installed in full.
CURRENT = HOME / "current"
#: The path, within a release, of the unit file from `packaging/systemd`.
UNIT_TEMPLATE = "share/appswitch.service"
_UNIT = Path("/etc/systemd/system/appswitch.service")
#: The switch's saved state, such as its cluster's keys.
STATE = Path("/var/lib/appswitch")
#: The runtimes that containerd is running with. It exists only from before a change until the restart.
_LOADED_CONFIG = HOME / "containerd-loaded.toml"
_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


def own_release() -> Path:
    """Return the directory of the running release. Raises SwitchError if this is not the image's AppSwitch."""
    release = Path(sys.executable).parents[1]
    if release.parent != RELEASES:
        raise SwitchError("only the DaemonSet's image can install a node: see docs/guides/kubernetes.md")
    return release


def run_dir_of(settings: Mapping[str, str]) -> RunDir:
    return RunDir(settings.get(paths.RUN_DIR_VARIABLE, paths.SYSTEM_RUN_DIR))


def environment(settings: Mapping[str, str]) -> dict[str, str]:
    """Return the environment of a command on the host."""
    return {"PATH": _PATH, "LANG": "C.UTF-8", **settings}


def enter_host() -> int:
    """Leave the container for the host. Return a descriptor of the release's directory in the image."""
    release = own_release()
    if os.path.samefile("/proc/1/exe", sys.executable):
        raise SwitchError("the installer cannot see the node: its pod needs `hostPID: true`")
    release_fd = os.open(release, os.O_RDONLY | os.O_DIRECTORY)
    host.enter()
    return release_fd


def check_node(containerd_socket: str) -> None:
    """Raise SwitchError if AppSwitch cannot be installed on this host."""
    data = [STATE, *([_UNIT] if host.has_systemd() else [])]
    if reason := obstacles.obstacle(obstacles.gather(containerd_socket, [HOME, Path(runtime.FOLDER)], data)):
        raise SwitchError(
            f"this node is not supported, because {reason}. Nothing was changed. Keep the DaemonSet off this node "
            "with a nodeSelector, and see docs/guides/kubernetes.md#supported-nodes"
        )
    host.Containerd.find(containerd_socket)


def execute_on_host(release_fd: int, arguments: list[str], settings: Mapping[str, str]) -> NoReturn:
    """Copy the release to the host, and execute `appswitch` there with the environment variables in `settings`."""
    release = own_release()
    if not release.exists():
        os.fchdir(release_fd)
        partial, is_first = release.with_name(f".{release.name}"), not HOME.exists()
        shutil.rmtree(partial, ignore_errors=True)
        try:
            shutil.copytree(".", partial, symlinks=True)
        except OSError:
            shutil.rmtree(HOME if is_first else partial, ignore_errors=True)
            raise SwitchError(f"cannot copy AppSwitch to the node's {HOME}: free 300 MB there") from None
        with libc.closing_fd(os.open(partial, os.O_RDONLY)) as copy:
            libc.call("syncfs", copy)  # sync(2) would wait for the volumes of all pods too
        partial.rename(release)
        os.chdir("/")
    command = str(release / "bin/appswitch")
    os.execve(command, [command, *arguments], environment(settings))


def set_up(containerd_socket: str, settings: Mapping[str, str]) -> None:
    """Install the release; call this on the host. A first installation that fails is undone.

    Raises SwitchError, Refusal or OSError.
    """
    try:
        fcntl.flock(os.open(RELEASES, os.O_RDONLY), fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        raise SwitchError("another installer is running on this node: try again in a moment") from None
    release, previous, run_dir = own_release(), CURRENT.resolve(), run_dir_of(settings)
    containerd = host.Containerd.find(containerd_socket)
    os.environ["PATH"] = f"{containerd.environment.get('PATH', _PATH)}:{_PATH}"  # to find containerd's runc
    with ExitStack() as on_failure:
        if not CURRENT.exists() and not _UNIT.exists() and not client.is_up(run_dir, uid=0):
            on_failure.callback(shutil.rmtree, HOME)
            containerd_settings.plan(containerd.config, f"{runtime.FOLDER}/{runtime.RUNTIME}", containerd.program)
            on_failure.callback(remove_switch, run_dir)
            if not os.path.exists(runtime.FOLDER):
                on_failure.callback(shutil.rmtree, runtime.FOLDER, ignore_errors=True)
        _start_switch(release, settings, upgrade=previous != release)  # first: the runtime never runs without it
        configure_containerd(containerd, "install", "--containerd", containerd.program)
        on_failure.pop_all()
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
    run_dir = run_dir_of(settings)
    is_up = client.is_up(run_dir, uid=0)
    if not is_up and _was_removed_for_absence(run_dir):  # the switch would refuse to start; the agent joins it again
        host.run(command, "leave", "--force")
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


def _was_removed_for_absence(run_dir: RunDir) -> bool:
    path = paths.membership_file(run_dir, {}, 0)
    stored = trust_file.load(path)
    return stored is not None and stored.is_removed and HostCredentials(path, stored).is_removed_for_absence


def remove_switch(run_dir: RunDir) -> None:
    """Stop the switch, and remove its unit and what it leaves beside its run directory."""
    if host.has_systemd() and _UNIT.exists():
        host.run("systemctl", "disable", "--now", _UNIT.name)
        _UNIT.unlink()
        host.run("systemctl", "daemon-reload")
    if client.is_up(run_dir, uid=0):
        host.run(own_release() / "bin/appswitch", "down")
    with suppress(SwitchError):
        if (lock := startup.lock_run_dir(run_dir, 0)) is not None:  # the switch was killed, and has left its files
            remove_run_dir(run_dir, lock)
    for path in (run_dir.last_log, run_dir.unserved, run_dir.missed_starts):
        Path(path).unlink(missing_ok=True)


def unit(template: str, command: Path, settings: Mapping[str, str]) -> str:
    """Return the unit file from the template, with this command path and these environment variables."""
    lines = ["[Service]"]
    for name, value in sorted(settings.items()):
        quoted = f"{name}={value}".replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n").replace("%", "%%")
        lines.append(f'Environment="{quoted}"')
    text = re.sub(r"(?m)^(Exec\w+=)appswitch ", lambda match: f"{match[1]}{command} ", template)
    return text.replace("[Service]", "\n".join(lines))


def configure_containerd(containerd: host.Containerd, action: str, *options: str) -> None:
    """Run `appswitch container ACTION containerd`, and restart containerd if its runtimes have changed.

    If containerd does not come back, its old settings are restored.
    """
    config = containerd.config

    def runtimes() -> bytes:
        effective = containerd_settings.effective_settings(containerd.program, config)
        return json.dumps(cri_runtimes(effective), sort_keys=True).encode()

    before = containerd_settings.read_files(config)
    if not _LOADED_CONFIG.exists():
        storage.write_atomically(str(_LOADED_CONFIG), runtimes())
    host.run(own_release() / "bin/appswitch", "container", action, "containerd", "--config", config, *options)
    if runtimes() != _LOADED_CONFIG.read_bytes():
        print("Restarting containerd, because its settings have changed.", flush=True)
        try:
            containerd.restart()
        except SwitchError:
            runtime.write({path: data for path, data in before.items() if path.exists() and path.read_bytes() != data})
            containerd.restart()
            raise SwitchError(
                "containerd did not start with the new settings, and has the old ones: see its log"
            ) from None
    _LOADED_CONFIG.unlink()
