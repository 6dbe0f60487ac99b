"""Checks a client's claim to act for a container. Only root may, because that writes files and enters namespaces."""

import os
from contextlib import suppress

from appswitch.control.errors import SwitchError
from appswitch.control.requests import RegisterProgram
from appswitch.model.containers.container import Container
from appswitch.switch.supervisor.control import ControlClient


def process_of(client: ControlClient, request: RegisterProgram) -> tuple[int, Container | None]:
    """Return the process ID and container of a `register` request. Raises SwitchError if it is refused."""
    if request.container is None:
        return client.pid, None
    check_root(client)
    match request:
        case RegisterProgram(pid=int(pid), container=[str(), str(), str(), list() | None, list(), *_] as fields):
            with suppress(TypeError):
                return pid, Container.from_document(fields)
    raise SwitchError("the request's container is malformed: start it through its engine")


def check_root(client: ControlClient) -> None:
    """Raises SwitchError unless both the client and this switch run as root."""
    if client.uid != 0 or os.geteuid() != 0:
        raise SwitchError("containers need an engine and a switch that run as root: rootless ones are not served")
