"""Checks the types of the fields that the proxy reads in a request's body. This module does no I/O.

After this check, an error in the rewriting of a body is the proxy's own, and not the client's.
"""

from typing import NamedTuple

from appswitch.features.docker.names import CONTAINERS, NETWORKS, VOLUMES
from appswitch.features.docker.settings import DockerError


class MapOf(NamedTuple):
    """A JSON object with any keys."""

    values: Shape


class ListOf(NamedTuple):
    items: Shape


#: A dictionary has the shapes of an object's known fields. The engine ignores the case of their keys.
type Shape = type[str | bool] | dict[str, Shape] | MapOf | ListOf

_TEXTS, _TEXT_MAP, _SET = ListOf(str), MapOf(str), MapOf({})
_ADDRESSES: Shape = {"IPv4Address": str, "IPv6Address": str}
_ENDPOINT: Shape = {"Aliases": _TEXTS, "Links": _TEXTS, "IPAMConfig": _ADDRESSES}
_MOUNT: Shape = {
    "Type": str,
    "Source": str,
    "Target": str,
    "ReadOnly": bool,
    "VolumeOptions": {"Labels": _TEXT_MAP, "DriverConfig": {"Options": _TEXT_MAP}},
}
_HOST_CONFIG: Shape = {
    "Binds": _TEXTS,
    "CapAdd": _TEXTS,
    "CapDrop": _TEXTS,
    "ExtraHosts": _TEXTS,
    "IpcMode": str,
    "Links": _TEXTS,
    "Mounts": ListOf(_MOUNT),
    "NetworkMode": str,
    "PidMode": str,
    "PortBindings": MapOf(ListOf({"HostIp": str, "HostPort": str})),
    "Privileged": bool,
    "PublishAllPorts": bool,
    "RestartPolicy": {"Name": str},
    "Tmpfs": _TEXT_MAP,
    "VolumeDriver": str,
    "VolumesFrom": _TEXTS,
}
CREATIONS: dict[str, Shape] = {
    CONTAINERS: {
        "ExposedPorts": _SET,
        "HostConfig": _HOST_CONFIG,
        "Image": str,
        "Labels": _TEXT_MAP,
        "NetworkingConfig": {"EndpointsConfig": MapOf(_ENDPOINT)},
        "User": str,
        "Volumes": _SET,
    },
    VOLUMES: {"Name": str, "Labels": _TEXT_MAP, "DriverOpts": _TEXT_MAP},
    NETWORKS: {"Name": str, "Labels": _TEXT_MAP, "Driver": str, "IPAM": {"Config": ListOf({"Subnet": str})}},
}
CONNECTION: Shape = {"Container": str, "EndpointConfig": _ENDPOINT}


def check(value: object, shape: Shape, path: str = "") -> None:
    """Raise DockerError unless a value has a shape.

    Like the engine, this accepts null everywhere. Within a list or a map, it replaces null by an empty value.
    """
    match shape, value:
        case _, None:
            pass
        case ListOf(items), list():
            value[:] = [_empty(items) if item is None else item for item in value]
            for index, item in enumerate(value):
                check(item, items, f"{path}[{index}]")
        case MapOf(values), dict():
            value.update({key: _empty(values) for key, item in value.items() if item is None})
            for key, item in value.items():
                check(item, values, f"{path}[{key!r}]")
        case dict(), dict():
            known = {key.lower(): field for key, field in shape.items()}
            for key in (each for each in value if each.lower() in known):
                check(value[key], known[key.lower()], f"{path}.{key}")
        case type(), _ if isinstance(value, shape):
            pass
        case _:
            wanted = {str: "a string", bool: "true or false", list: "a list", dict: "an object"}[type(_empty(shape))]
            raise DockerError(f"the request's field {path.removeprefix('.')} has the wrong type: it must be {wanted}")


def _empty(shape: Shape) -> object:
    if isinstance(shape, type):
        return shape()
    return [] if isinstance(shape, ListOf) else {}
