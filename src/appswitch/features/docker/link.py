"""The connection between a copy's runner and its proxy, which is the proxy's standard input.

Both send messages of `control.wire`. The runner's are:
    client   {part}, with a connection to the copy's socket that it has admitted
    listen   {address, port}, with a listener of the machine at the gateway of a container's network
    close    {address, port}; no part has that port any more, or no container that gateway
    ports    {ports}; the TCP ports on which the parts listen. A runner of 0.9.0 sends none, and no `application`
    done     answers `state`
The proxy's are:
    state    {containers, gateways, clients}; the running containers, the gateways at which they call the copy's parts,
             and the IDs of the containers that mount the copy's socket
    warning  {part, text}
    note     {part, pid, text}; the progress of a request of the client with that pid
"""

import json
import os
import sys
from collections.abc import Collection, Mapping, Sequence
from typing import Any, NamedTuple

from appswitch.features.docker.settings import DockerSettings


class RunningContainer(NamedTuple):
    """A running container of a copy. The field names are JSON keys."""

    id: str
    name: str
    pid: int
    part: str  # the key of the part that has started it or attached to it, or ""
    ports: Sequence[Sequence[int]]  # each TCP port of the copy's localhost, with the container's port behind it

    @classmethod
    def from_json(cls, fields: Mapping[str, Any]) -> RunningContainer:
        return cls(*(fields[name] for name in cls._fields))


class CopyInSwitch(NamedTuple):
    """The run directory of a copy's switch, and the name that the copy has there."""

    run_dir: str
    name: str


def command(settings: DockerSettings, opened: Collection[int], application: CopyInSwitch) -> list[str]:
    """Return the command line of the proxy. Its Python has the libraries of this one, whatever the environment says."""
    path = [os.path.abspath(entry) for entry in sys.path if entry]
    code = f"import sys; sys.path[:] = {path!a}; from appswitch.features.docker.program import main; main(sys.argv[1])"
    job = {"settings": settings._asdict(), "opened": sorted(opened), "application": application}
    return [sys.executable, "-IS", "-c", code, json.dumps(job)]
