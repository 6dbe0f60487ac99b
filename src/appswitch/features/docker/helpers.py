"""A *helper* is a hidden container that runs one of our programs for the proxy, and is connected to it by a socket.

Its image is empty, so nothing is pulled: it runs the machine's Python from read-only mounts. The engine removes it when
it has exited. The functions raise DockerError and OSError.
"""

import os
import socket
import sys
from collections.abc import Collection, Sequence
from contextlib import suppress
from importlib import resources

from appswitch.control import wire
from appswitch.features.docker.endpoints import ApiCall
from appswitch.features.docker.engine import DockerEngine
from appswitch.features.docker.images.tags import ImageTags
from appswitch.features.docker.names import CONTAINERS, OWNER_LABEL
from appswitch.features.docker.settings import DockerError, Document
from appswitch.linux.process import procfs

#: No copy has this owner, so none sees the image.
_IMAGE = ImageTags("doorway").real("empty:1")
#: Seconds within which a helper must connect, and between two checks whether it has exited instead.
_TIMEOUT, _CHECK_INTERVAL = 30.0, 1.0
#: The path of the proxy's socket in the container.
_INNER_PATH = "/proxy.sock"
#: Where Python and its libraries may be, besides its own prefix.
_SYSTEM_PATHS = ("/usr", "/lib", "/lib64", "/etc/ld.so.cache", "/nix/store", "/gnu/store", "/home/linuxbrew")


def describe(owner: str, program: str, arguments: Sequence[str], capabilities: Collection[str]) -> Document:
    """Return the body of the request that creates a helper without a network. No copy may have this `owner`.

    `program` is a file below this package. Its arguments follow the path of the proxy's socket.
    """
    python = os.path.realpath(getattr(sys, "_base_executable", sys.executable))
    source = resources.files("appswitch.features.docker").joinpath(program).read_text()
    prefixes = {sys.base_prefix, os.path.realpath(sys.base_prefix), python} - {"/"}
    return {
        "Image": _IMAGE,
        "Cmd": [python, "-IS", "-c", source, _INNER_PATH, *arguments],
        "Labels": {OWNER_LABEL: owner},
        "HostConfig": {
            "NetworkMode": "none",
            "Mounts": [bind(each, each) for each in {*_SYSTEM_PATHS, *prefixes} if os.path.exists(each)],
            "AutoRemove": True,
            "CapDrop": ["ALL"],
            "CapAdd": sorted({*capabilities, "DAC_OVERRIDE"}),
            "SecurityOpt": ["label=disable"],
            "UsernsMode": "host",
            "Runtime": "runc",
            "LogConfig": {"Type": "none"},
        },
    }


def bind(source: str, target: str) -> Document:
    """Describe a read-only mount of one of the machine's paths."""
    return {"Type": "bind", "Source": source, "Target": target, "ReadOnly": True}


def start(engine: DockerEngine, name_prefix: str, description: Document, path: str) -> tuple[str, socket.socket]:
    """Start a helper, and return its ID and its connection. Meanwhile, the proxy listens at `path`."""
    description["HostConfig"]["Mounts"].append(bind(path, _INNER_PATH))
    key = ""
    try:
        with _listen(path) as listener:
            key = _create(engine, name_prefix + os.urandom(6).hex(), description)
            engine.ask("POST", CONTAINERS, key, "start")
            return key, _accept(engine, key, listener)
    except OSError, DockerError:
        if key:
            kill(engine, key)
        raise
    finally:
        with suppress(OSError):
            os.unlink(path)


def kill(engine: DockerEngine, key: str) -> None:
    """Remove a helper at once, if the engine answers. Otherwise it exits when its connection ends."""
    with suppress(DockerError):
        engine.request(ApiCall("DELETE", "", (CONTAINERS, key), (("force", "1"),)))


def _create(engine: DockerEngine, name: str, description: Document) -> str:
    if engine.inspect("images", _IMAGE) is None:
        engine.request(ApiCall("POST", "", ("images", "create"), (("fromSrc", "-"), ("repo", _IMAGE))))
    reply = engine.request(ApiCall("POST", "", (CONTAINERS, "create"), (("name", name),)), description)
    return str(reply.json()["Id"])


def _accept(engine: DockerEngine, key: str, listener: socket.socket) -> socket.socket:
    """Wait for the container's connection, and refuse that of any other process."""
    listener.settimeout(_CHECK_INTERVAL)
    for _ in range(int(_TIMEOUT / _CHECK_INTERVAL)):
        try:
            link, _address = listener.accept()
        except TimeoutError:
            if engine.inspect(CONTAINERS, key) is None:
                raise DockerError("its Python has exited") from None
            continue
        if procfs.is_in_group(wire.peer_credentials(link)[0], key):
            return link
        link.close()
    raise DockerError("it has not answered")


def _listen(path: str) -> socket.socket:
    """Return a listener in the folder of the copy's socket, which only its user can enter."""
    with suppress(FileNotFoundError):
        os.unlink(path)
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
        listener.bind(path)
        listener.listen()
        return listener.dup()
