"""The `appswitch doctor` checks of container engines. Each public function's name is the name of its check."""

import json
import os
import shlex
import subprocess
from collections.abc import Iterable, Iterator
from pathlib import Path

from appswitch.cli.checks import NOTE, OK, PROBLEM, Finding, HostFacts
from appswitch.features.containers import install
from appswitch.features.containers.engines import containerd, docker
from appswitch.features.containers.engines.settings import ENGINES, NAME, installed
from appswitch.features.containers.runtime.options import has_keys
from appswitch.features.containers.runtime.spec import Document
from appswitch.model.identity import Refusal
from appswitch.util.text.names import format_names

#: Seconds for each request to an engine.
_TIMEOUT = 10.0
_LABELS_FIX = "create them again with `--runtime appswitch`, or with `runtime: appswitch` in a Compose file"


def containers(facts: HostFacts) -> Iterator[Finding]:
    """Check that the runtime's files exist, and that container names are scoped by project or namespace."""
    for name, folder in _runtime_folders().items():
        dir_option = "" if str(folder) == install.FOLDER else f" --dir {shlex.quote(str(folder))}"
        command = f"sudo appswitch container install {name}{dir_option}"
        if not install.is_installed(folder):
            text = f"{ENGINES[name].file} names a runtime in {folder}, which is missing"
            yield Finding(PROBLEM, text, f"`{command}`")
        elif install.has_scoped_names(folder):
            yield Finding(OK, f"{name} has the runtime, with scoped names")
            if name != "containerd" and not install.has_outside_first(folder):
                text = f"on {name}'s default bridge, containers' names hide outside names"
                remedy = f"`{command} --bridge-names outside` with your other options; restart the containers"
                yield Finding(NOTE, text, remedy)
            if name != "containerd" and not install.has_local_services(folder):
                text = f"in a cluster, {name}'s Compose projects share services with other hosts' of the same name"
                remedy = f"`{command} --service-scope host` with your other options; restart the containers"
                yield Finding(NOTE, text, remedy)
        else:
            text = f"{name} has flat names: projects and namespaces share them, and networks keep no containers apart"
            yield Finding(NOTE, text, f"`{command} --names scoped` with your other options; restart the containers")


def labels(facts: HostFacts) -> Iterator[Finding]:
    """Find running containers whose appswitch.* labels have no effect, because another runtime has started them."""
    runtimes = _runtime_folders()
    for engine, inspect in (("docker", _inspect_docker), ("podman", _inspect_podman)):
        try:
            names = _with_ignored_labels(inspect()) if engine in runtimes else []
        except FileNotFoundError, ConnectionRefusedError, PermissionError:  # it is down, or not for this user
            continue
        except (*docker.READ_ERRORS, subprocess.SubprocessError):
            yield Finding(NOTE, f"{engine} did not list its containers", f"see if `{engine} ps` works, and try again")
            continue
        if names:
            text = f"{engine} ignores the appswitch.* labels of containers under another runtime: {format_names(names)}"
            yield Finding(NOTE, text, _LABELS_FIX)


def _runtime_folders() -> dict[str, Path]:
    """Return the runtime's folder for each engine whose settings name it."""
    folders = {}
    for name, engine in ENGINES.items():
        try:
            file = Path(engine.file)
            contents = containerd.read_files(file).values() if name == "containerd" else [file.read_bytes()]
            runtime = next(filter(None, (installed(engine, data) for data in contents)), None)
        except OSError, ValueError, Refusal:  # the engine is not installed, or only root may read its settings
            continue
        if runtime is not None:
            folders[name] = Path(runtime).parent
    return folders


def _with_ignored_labels(containers: Iterable[Document]) -> list[str]:
    """Return the names of the inspected containers that have our labels or annotations, but not our runtime."""
    names = []
    for container in containers:
        config, host_config = container["Config"], container["HostConfig"]
        runtime = container.get("OCIRuntime") or host_config["Runtime"]  # Podman may give a path
        places = (config.get("Labels"), config.get("Annotations"), host_config.get("Annotations"))
        if any(has_keys(pairs or {}) for pairs in places) and not os.path.basename(runtime).startswith(NAME):
            names.append(container["Name"].lstrip("/"))
    return sorted(names)


def _inspect_docker() -> list[Document]:
    running = docker.request("/containers/json", timeout=_TIMEOUT)
    return [docker.request(f"/containers/{each['Id']}/json", timeout=_TIMEOUT) for each in running]


def _inspect_podman() -> list[Document]:
    """Inspect root's containers. Another user's `podman` would set up a store of its own."""
    if os.geteuid() != 0 or not (running := _podman("ps", "--quiet").split()):
        return []
    return list(json.loads(_podman("container", "inspect", *running)))


def _podman(*args: str) -> str:
    return subprocess.run(["podman", *args], capture_output=True, text=True, timeout=_TIMEOUT, check=True).stdout
