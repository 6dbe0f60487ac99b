"""Finds out whether a container's server listens yet. The engine accepts connections to its port before that."""

from ipaddress import ip_address

from appswitch.features.docker.link import RunningContainer
from appswitch.linux.process import procfs
from appswitch.model.address import is_loopback, pack


def serving_ports(container: RunningContainer) -> list[int]:
    """Return the copy's ports behind which a container listens, or all of them if its sockets cannot be seen."""
    if not procfs.is_in_group(container.pid, container.id):  # it may run in a virtual machine
        return [port for port, _ in container.ports]
    listeners = procfs.tcp_listeners(container.pid)
    listening = {port for address, port in listeners if not is_loopback(pack(str(ip_address(address))))}
    return [port for port, inner in container.ports if inner in listening]
