"""A *doorway* is a helper container that holds a separate copy's address on a network (`gateway_routes.py`).

It only creates sockets there, which the proxy then serves. It exits with the proxy.
"""

import socket
from contextlib import suppress

from appswitch.features.docker import helpers
from appswitch.features.docker.engine import DockerEngine
from appswitch.features.docker.gateway_routes import GatewayRoute
from appswitch.features.docker.names import DOORWAY_PREFIX
from appswitch.features.docker.ports import Place
from appswitch.features.docker.settings import SOCKET_SUFFIX, DockerError, DockerSettings, Document

#: Seconds for which a doorway may be silent.
_TIMEOUT = 30.0


class Doorway:
    """A running doorway. Only one of a copy may be created at a time, which raises DockerError."""

    def __init__(self, engine: DockerEngine, settings: DockerSettings, route: GatewayRoute) -> None:
        self._engine = engine
        path = settings.socket.removesuffix(SOCKET_SUFFIX) + ".door.sock"
        try:
            self._id, self._link = helpers.start(engine, DOORWAY_PREFIX, _description(settings.owner, route), path)
        except (OSError, DockerError) as error:
            raise DockerError(
                f"host-gateway cannot lead to this copy, because its helper container has not started ({error}). The "
                "engine must be able to mount this machine's files: otherwise, remove that entry of extra_hosts",
                500,
            ) from None

    def bind(self, place: Place) -> int | None:
        """Return the descriptor of a socket that awaits clients at a port, if the doorway can provide one."""
        with suppress(OSError):
            self._link.settimeout(_TIMEOUT)
            self._link.send(f"{place.protocol} {place.port}".encode())
            return next(iter(socket.recv_fds(self._link, 1, 1)[1]), None)
        return None

    def has_exited(self) -> bool:
        self._link.setblocking(False)
        with suppress(BlockingIOError):
            with suppress(ConnectionError):
                self._link.recv(1)  # it sends nothing unasked
            return True
        return False

    def close(self) -> None:
        """Remove the container, so that its network can be removed."""
        helpers.kill(self._engine, self._id)
        self._link.close()


def _description(owner: str, route: GatewayRoute) -> Document:
    """Return the body of the request that creates a doorway."""
    capabilities = ("NET_ADMIN", "NET_BIND_SERVICE")
    description = helpers.describe(f"{owner}.doorway", "doorway_program.py", [route.address], capabilities)
    description["HostConfig"]["NetworkMode"] = route.network
    # Other containers remember the hardware address, so the next doorway must have the same.
    hardware = {"MacAddress": (b"\x02\x41" + socket.inet_aton(route.address)).hex(":")}
    return description | hardware | {"NetworkingConfig": {"EndpointsConfig": {route.network: hardware}}}
