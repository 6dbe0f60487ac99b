"""Decides at which ports a container is published, on the machine and on the copy's localhost. No I/O.

A binding is *moved* if the engine has chosen a port of the machine's loopback for it, in place of the requested one.
"""

import ipaddress
import json
import re
from collections.abc import Collection, Mapping
from contextlib import suppress
from typing import NamedTuple

from appswitch.features.docker.names import PORTS_LABEL
from appswitch.features.docker.settings import DockerError, Document

#: The bindings of each of a container's ports, such as `5432/tcp`, in the format of `HostConfig.PortBindings`.
Bindings = dict[str, list[Document]]
_CHOSEN_BY_ENGINE = {"HostIp": "127.0.0.1", "HostPort": ""}
_LOOPBACK_OF = {"": "127.0.0.1", "0.0.0.0": "127.0.0.1", "::": "::1"}


class Place(NamedTuple):
    """A port of the copy. `address` is on its loopback, or "" for all its addresses."""

    address: str
    port: int


class PublishedPlace(NamedTuple):
    """Leads from `place` to the address and port `target` of the machine, and so to the container's port `inner`."""

    place: Place
    target: tuple[str, int]
    inner: int


def is_tcp(inner: str) -> bool:
    return inner.partition("/")[2].lower() in ("", "tcp")


def with_protocol(inner: str) -> str:
    """Return a container's port as the engine lists it, such as `80/tcp` for `80`."""
    number, _, protocol = inner.partition("/")
    return f"{number}/{protocol.lower() or 'tcp'}"


def range_of(text: str) -> range:
    """Return the ports that `80` or `8000-8010` names. Any other text names none."""
    found = re.fullmatch(r"([0-9]{1,5})(?:-([0-9]{1,5}))?", text)
    return range(int(found[1]), min(int(found[2] or found[1]) + 1, 65536)) if found else range(0)


def split_moved(bindings: Bindings, *, is_separate: bool, opened: Collection[int]) -> tuple[Bindings, Bindings]:
    """Return the bindings for the engine, and the requested ones that were moved. Raises DockerError.

    The main copy keeps the machine's ports, except those that the switch has `opened` for its URLs.
    """
    real, moved = dict(bindings), {}
    for inner, wanted in bindings.items():
        if not wanted or not (is_separate or (is_tcp(inner) and any(_number(each) in opened for each in wanted))):
            continue
        if not is_tcp(inner):
            raise DockerError(f"the port {inner} cannot be published in a copy, which has only TCP ports: leave it out")
        for address in (each.get("HostIp") or "" for each in wanted):
            if address not in _LOOPBACK_OF and not _is_loopback(address):
                raise DockerError(
                    f"{address} is an address of the machine, which all copies would share: publish {inner} without it"
                )
        del real[inner]
        real[with_protocol(inner)], moved[with_protocol(inner)] = [dict(_CHOSEN_BY_ENGINE)], wanted
    return real, moved


def moved_bindings(labels: Mapping[str, str]) -> Bindings:
    with suppress(ValueError):
        if isinstance(moved := json.loads(labels.get(PORTS_LABEL) or "{}"), dict):
            return moved
    return {}


def requested_places(container: Document) -> list[Place]:
    """Return the ports that an inspected container has asked for by number, whether it runs or not."""
    bindings = (container["HostConfig"].get("PortBindings") or {}) | moved_bindings(container["Config"]["Labels"] or {})
    wanted = (each for inner, group in bindings.items() if is_tcp(inner) for each in group or ())
    return list(dict.fromkeys(_place(each, _number(each)) for each in wanted if _number(each)))


def publications(container: Document) -> list[PublishedPlace]:
    """Return the published TCP ports of an inspected container."""
    moved = moved_bindings(container["Config"]["Labels"] or {})
    found: dict[Place, PublishedPlace] = {}
    for inner, group in (container["NetworkSettings"].get("Ports") or {}).items():
        for real in sorted(group or (), key=lambda each: ":" in each["HostIp"]) if is_tcp(inner) else ():
            target = _LOOPBACK_OF.get(real["HostIp"], real["HostIp"]), _number(real)
            for wanted in moved.get(inner, [real]):
                place = _place(wanted, _number(wanted) or target[1])
                found.setdefault(place, PublishedPlace(place, target, int(inner.partition("/")[0])))
    return list(found.values())


def shown_bindings(wanted: list[Document], real_port: int) -> list[tuple[str, int]]:
    """Return the addresses and ports that a client is told for a moved binding."""
    return [(each.get("HostIp") or "0.0.0.0", _number(each) or real_port) for each in wanted]


def _number(binding: Document) -> int:
    """Return a binding's port, the first of its range, or 0 if the engine is to choose one."""
    return next(iter(range_of(str(binding.get("HostPort") or ""))), 0)


def _place(binding: Document, port: int) -> Place:
    address = binding.get("HostIp") or ""
    return Place(address if _is_loopback(address) else "", port)


def _is_loopback(address: str) -> bool:
    try:
        return ipaddress.ip_address(address).is_loopback
    except ValueError:
        return False
