"""Removes from a node all that the installer has put there. It runs on the host, and can be repeated."""

import fcntl
import os
import shutil
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from appswitch.control import client, paths
from appswitch.control.errors import SwitchError
from appswitch.control.requests import GetStatus
from appswitch.features.containers import install as runtime
from appswitch.features.containers.engines import containerd as containerd_settings
from appswitch.features.containers.engines.settings import ENGINES, installed
from appswitch.features.kubernetes import host, install
from appswitch.features.secure.files import trust_file


def tear_down(containerd_socket: str, settings: Mapping[str, str]) -> None:
    """Uninstall, unless something still needs AppSwitch. Raises SwitchError, Refusal or OSError."""
    containerd, run_dir = host.Containerd.find(containerd_socket), install.run_dir_of(settings)
    try:
        fcntl.flock(os.open(install.HOME, os.O_RDONLY), fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        raise SwitchError("nothing was changed, because the DaemonSet appswitch still runs here: delete it") from None
    if containers := _count_containers(containerd):
        raise SwitchError(
            f"nothing was changed, because containers still use the runtime ({containers}): delete the pods that have "
            "`runtimeClassName: appswitch`"
        )
    if client.is_up(run_dir, uid=0) and (programs := client.request(run_dir, GetStatus())["result"]["programs"]):
        raise SwitchError(f"nothing was changed, because programs still run under the switch ({programs}): stop them")
    install.configure_containerd(containerd, "uninstall")
    install.remove_switch(run_dir)
    trust_file.remove_tunnel(paths.membership_file(run_dir, {}, 0))  # a switch that was killed has left it
    if not _has_other_engine():
        shutil.rmtree(runtime.FOLDER, ignore_errors=True)
    shutil.rmtree(install.STATE, ignore_errors=True)
    shutil.rmtree(install.HOME)  # last, because its absence means that nothing is left


def _count_containers(containerd: host.Containerd) -> int:
    """Count the containers of our runtime, including those that run natively. Their shims name it in the bundle."""
    state = containerd_settings.effective_settings(containerd.program, containerd.config)["state"]
    count = 0
    for path in Path(state).glob("io.containerd.runtime.v2.task/*/*/runtime"):
        with suppress(FileNotFoundError):
            count += Path(path.read_text().strip()).name == runtime.RUNTIME
    return count


def _has_other_engine() -> bool:
    """Return whether Docker or Podman on this node has the runtime too."""
    for engine in ENGINES.values():
        with suppress(OSError, ValueError):
            if installed(engine, Path(engine.file).read_bytes()):
                return True
    return False
