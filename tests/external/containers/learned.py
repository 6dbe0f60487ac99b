"""What the runtime learns from a real engine."""

import json
import sys
from pathlib import Path
from typing import Any

from external.containers.machine import Machine

_SCRIPT = Path(__file__).parent / "src/facts.py"
_BUNDLES = {
    "docker": "/run/containerd/io.containerd.runtime.v2.task/moby/$id",
    "podman": "/run/podman-data/vfs-containers/$id/userdata",
}


def facts(machine: Machine, container: str, source: str = "any", engine: str = "docker") -> dict[str, Any]:
    """The facts of a container that runs under runc, and `networks`: [name, internal, isolated, routed] by address."""
    found = machine.sh(
        f"read id pid < <({engine} container inspect -f '{{{{.Id}}}} {{{{.State.Pid}}}}' {container}); "
        "addresses=$(nsenter -n -t $pid ip -o address show scope global | awk '{print $4}'); "
        f"{sys.executable} {_SCRIPT} {source} {_BUNDLES[engine]} $id $pid $addresses"
    )
    return json.loads(found)
