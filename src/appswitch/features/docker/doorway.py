"""A *doorway* is a hidden container that holds a separate copy's address on a network (`gateway_routes.py`).

It only creates sockets there, which the proxy then serves. Its image is empty, and it runs the machine's Python from
read-only mounts. It exits with the proxy, and the engine then removes it.
"""

import os
import socket
import sys
from contextlib import suppress
from importlib import resources

from appswitch.control import wire
from appswitch.features.docker.endpoints import ApiCall
from appswitch.features.docker.engine import DockerEngine
from appswitch.features.docker.gateway_routes import GatewayRoute
from appswitch.features.docker.images.tags import ImageTags
from appswitch.features.docker.names import CONTAINERS, DOORWAY_PREFIX, OWNER_LABEL
from appswitch.features.docker.ports import Place
from appswitch.features.docker.settings import SOCKET_SUFFIX, DockerError, DockerSettings, Document
from appswitch.linux.process import procfs

#: No copy has this owner, so none sees the image.
_IMAGE = ImageTags("doorway").real("empty:1")
#: Seconds for which a doorway may be silent, and between two checks whether one that starts has exited.
_TIMEOUT, _CHECK_INTERVAL = 30.0, 1.0
#: The path of the proxy's socket in the container.
_INNER_PATH = "/proxy.sock"
#: Where Python and its libraries may be, besides its own prefix.
_SYSTEM_PATHS = ("/usr", "/lib", "/lib64", "/etc/ld.so.cache", "/nix/store", "/gnu/store", "/home/linuxbrew")


class Doorway:
    """A running doorway. Only one of a copy may be created at a time, which raises DockerError."""

    def __init__(self, engine: DockerEngine, settings: DockerSettings, route: GatewayRoute) -> None:
        self._engine = engine
        self._id = ""
        path = settings.socket.removesuffix(SOCKET_SUFFIX) + ".door.sock"
        try:
            with _listen(path) as listener:
                self._id = self._create(_description(settings.owner, route, path))
                engine.ask("POST", CONTAINERS, self._id, "start")
                self._link = self._accept(listener)
        except (OSError, DockerError) as error:
            self._remove()
            raise DockerError(
                f"host-gateway cannot lead to this copy, because its helper container has not started ({error}). The "
                "engine must be able to mount this machine's files: otherwise, remove that entry of extra_hosts",
                500,
            ) from None
        finally:
            with suppress(OSError):
                os.unlink(path)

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
        self._remove()
        self._link.close()

    def _create(self, description: Document) -> str:
        if self._engine.inspect("images", _IMAGE) is None:
            query = (("fromSrc", "-"), ("repo", _IMAGE))
            self._engine.request(ApiCall("POST", "", ("images", "create"), query))
        name = DOORWAY_PREFIX + os.urandom(6).hex()
        reply = self._engine.request(ApiCall("POST", "", (CONTAINERS, "create"), (("name", name),)), description)
        return str(reply.json()["Id"])

    def _accept(self, listener: socket.socket) -> socket.socket:
        """Wait for the container's connection. Any other process could invent the addresses of its clients."""
        listener.settimeout(_CHECK_INTERVAL)
        for _ in range(int(_TIMEOUT / _CHECK_INTERVAL)):
            try:
                link, _address = listener.accept()
            except TimeoutError:
                if self._engine.inspect(CONTAINERS, self._id) is None:
                    raise DockerError("its Python has exited") from None
                continue
            if procfs.is_in_group(wire.peer_credentials(link)[0], self._id):
                return link
            link.close()
        raise DockerError("it has not answered")

    def _remove(self) -> None:
        if self._id:
            with suppress(DockerError):  # it removes itself once the connection has ended
                self._engine.request(ApiCall("DELETE", "", (CONTAINERS, self._id), (("force", "1"),)))


def _listen(path: str) -> socket.socket:
    """Return a listener in the folder of the copy's socket, which only its user can enter. Raises OSError."""
    with suppress(FileNotFoundError):
        os.unlink(path)
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
        listener.bind(path)
        listener.listen()
        return listener.dup()


def _description(owner: str, route: GatewayRoute, path: str) -> Document:
    """Return the body of the request that creates a doorway."""
    python = os.path.realpath(getattr(sys, "_base_executable", sys.executable))
    program = resources.files("appswitch.features.docker").joinpath("doorway_program.py").read_text()
    prefixes = {sys.base_prefix, os.path.realpath(sys.base_prefix), python} - {"/"}
    mounted = {each: each for each in (*_SYSTEM_PATHS, *prefixes) if os.path.exists(each)} | {_INNER_PATH: path}
    # Other containers remember the hardware address, so the next doorway must have the same.
    hardware = {"MacAddress": (b"\x02\x41" + socket.inet_aton(route.address)).hex(":")}
    return hardware | {
        "Image": _IMAGE,
        "Cmd": [python, "-IS", "-c", program, _INNER_PATH, route.address],
        "Labels": {OWNER_LABEL: f"{owner}.doorway"},  # no copy has that owner, so none lists or prunes it
        "NetworkingConfig": {"EndpointsConfig": {route.network: hardware}},
        "HostConfig": {
            "NetworkMode": route.network,
            "Mounts": [
                {"Type": "bind", "Source": source, "Target": target, "ReadOnly": True}
                for target, source in mounted.items()
            ],
            "AutoRemove": True,
            "CapDrop": ["ALL"],
            "CapAdd": ["NET_ADMIN", "NET_BIND_SERVICE", "DAC_OVERRIDE"],
            "SecurityOpt": ["label=disable"],
            "UsernsMode": "host",
            "Runtime": "runc",
            "LogConfig": {"Type": "none"},
        },
    }
