"""Restarts the containers that Docker could not restart because no switch was up. Docker itself never tries again.

The runtime (native/container/runc.c) appends the ID of each container whose start has failed for that reason to a file.
"""

import logging
import os
import re
from contextlib import suppress
from functools import partial

from appswitch.features.containers.engines import docker
from appswitch.features.containers.runtime.spec import Document

log = logging.getLogger("appswitch.supervisor")

#: Only this many bytes at the end of the file are read, which is about 16,000 starts.
_MAX_READ = 1 << 20
#: Seconds for each request. At boot, Docker answers only when it has started its containers.
_TIMEOUT = 300.0
_NO_SWITCH = "appswitch: no switch is up"
_request = partial(docker.request, timeout=_TIMEOUT)


def is_due(container: Document, error: str) -> bool:
    """Return whether an inspected container has a restart policy, and is stopped because a start gave this error."""
    state, policy = container["State"], container["HostConfig"]["RestartPolicy"]["Name"]
    has_failed = bool(state["Error"]) and error in state["Error"]
    return state["Status"] == "exited" and has_failed and policy not in ("", "no")


def recorded(path: str) -> set[str]:
    """Return the IDs in the file, if it is root's."""
    with suppress(OSError), open(os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK), "rb") as file:
        if (status := os.fstat(file.fileno())).st_uid == 0:
            file.seek(max(0, status.st_size - _MAX_READ))
            return set(re.findall("^[0-9a-f]{64}$", file.read().decode("latin-1"), re.MULTILINE))
    return set()


def restart(path: str) -> None:
    """Start the recorded containers that are due, then those that have joined their networks. This blocks."""
    with suppress(*docker.READ_ERRORS):  # they are another engine's, or Docker is down and restarts them at its start
        missed = recorded(path)
        own = [each for each in _request("/containers/json?all=1") if each["Id"] in missed]
        owners = [each["Id"] for each in own if not _mode(each).startswith("container:")]
        started = {f"container:{id_}" for id_ in owners if _start_if_due(id_, _NO_SWITCH)}
        for each in _request("/containers/json?all=1"):
            if _mode(each) in started:  # Docker refuses to start it while the other is down
                _start_if_due(each["Id"], "")
            elif each["Id"] in missed and each["Id"] not in owners:
                _start_if_due(each["Id"], _NO_SWITCH)
    with suppress(OSError):
        os.unlink(path)


def _mode(listed: Document) -> str:
    return str(listed["HostConfig"]["NetworkMode"])


def _start_if_due(id_: str, error: str) -> bool:
    try:
        if not is_due(container := _request(f"/containers/{id_}/json"), error):
            return False
        _request(f"/containers/{id_}/start", "POST")
    except docker.READ_ERRORS as problem:
        log.warning("cannot restart the container %s (%s): try `docker start`", id_[:12], problem)
        return False
    log.info("restarted the container %s, which could not start without a switch", container["Name"].lstrip("/"))
    return True
