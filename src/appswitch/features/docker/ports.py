"""Decides at which ports a container is published, on the machine and on the copy's localhost. No I/O.

A binding is *moved* if the engine has chosen a port of the machine's loopback for it, in place of the requested one.
"""

import ipaddress
import json
import re
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from typing import NamedTuple

from appswitch.features.docker.names import PORTS_LABEL, labels_of
from appswitch.features.docker.settings import DockerError, Document

#: The bindings of each of a container's ports, such as `5432/tcp`, in the format of `HostConfig.PortBindings`.
Bindings = dict[str, list[Document]]
TCP, UDP = "tcp", "udp"
HOST_NETWORK = "host"
_CHOSEN_BY_ENGINE = {"HostIp": "127.0.0.1", "HostPort": ""}
_LOOPBACK_OF = {"": "127.0.0.1", "0.0.0.0": "127.0.0.1", "::": "::1"}


class Place(NamedTuple):
    """A port of the copy. `address` is on its loopback, or "" for all its addresses."""

    address: str
    port: int
    protocol: str = TCP

    def overlaps(self, other: Place) -> bool:
        """Return whether only one of two places can be bound."""
        is_same_port = (self.port, self.protocol) == (other.port, other.protocol)
        return is_same_port and (self.address == other.address or "" in (self.address, other.address))


class PublishedPlace(NamedTuple):
    """Leads from `place` to the address and port `target`, and so to the container's port `inner`."""

    place: Place
    target: tuple[str, int]
    inner: int


def protocol_of(inner: str) -> str:
    return inner.partition("/")[2].lower() or TCP


def with_protocol(inner: str) -> str:
    """Return a container's port as the engine lists it, such as `80/tcp` for `80`."""
    return f"{inner.partition('/')[0]}/{protocol_of(inner)}"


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
        if is_separate:
            _check_addresses(inner, wanted or [])
        kept = [each for each in wanted or () if not is_separate and not _is_opened(inner, each, opened)]
        if len(kept) < len(wanted or ()):
            del real[inner]
            real[with_protocol(inner)], moved[with_protocol(inner)] = [dict(_CHOSEN_BY_ENGINE), *kept], wanted
    return real, moved


def _check_addresses(inner: str, wanted: list[Document]) -> None:
    for address in (each.get("HostIp") or "" for each in wanted):
        if not _includes_loopback(address):
            raise DockerError(
                f"{address} is an address of the machine, which all copies would share: publish {inner} without it"
            )


def _is_opened(inner: str, binding: Document, opened: Collection[int]) -> bool:
    return protocol_of(inner) == TCP and _number(binding) in opened and _includes_loopback(binding.get("HostIp") or "")


def moved_bindings(labels: Mapping[str, str]) -> Bindings:
    with suppress(ValueError):
        if isinstance(moved := json.loads(labels.get(PORTS_LABEL) or "{}"), dict):
            return moved
    return {}


def requested_places(container: Document) -> list[Place]:
    """Return the ports that an inspected container has asked for by number, whether it runs or not."""
    return _places((container["HostConfig"].get("PortBindings") or {}) | moved_bindings(labels_of(container)))


def moved_places(container: Document) -> list[Place]:
    """Return those of the requested ports of which the engine does not know, so that it cannot refuse them."""
    return _places(moved_bindings(labels_of(container)))


def machine_places(container: Document) -> list[Place]:
    """Return the machine's ports that an inspected container has. On the host's network, they are the exposed ones."""
    if container["HostConfig"].get("NetworkMode") != HOST_NETWORK:
        return _places(container["NetworkSettings"].get("Ports") or {})
    exposed = container["Config"].get("ExposedPorts") or ()
    return [Place("", port, protocol_of(inner)) for inner in exposed for port in range_of(inner.partition("/")[0])]


def publications(container: Document, is_of_machine: Callable[[str], bool] = lambda _: True) -> list[PublishedPlace]:
    """Return the ports of an inspected container that its copy's localhost can have.

    A program cannot send UDP to the machine's localhost, so that leads to the container's own address. That can be
    reached if its gateway `is_of_machine`. On the host's network, the exposed TCP ports count as published.
    """
    if container["HostConfig"].get("NetworkMode") == HOST_NETWORK:
        declared = (place for place in machine_places(container) if place.protocol == TCP)
        return [PublishedPlace(place, ("127.0.0.1", place.port), place.port) for place in declared]
    moved = moved_bindings(labels_of(container))
    found: dict[Place, PublishedPlace] = {}
    for inner, group in (container["NetworkSettings"].get("Ports") or {}).items():
        number, protocol = int(inner.partition("/")[0]), protocol_of(inner)
        for real in sorted(group or (), key=lambda each: ":" in each["HostIp"]):
            if protocol == TCP:
                target = _LOOPBACK_OF.get(real["HostIp"], real["HostIp"]), _number(real)
            elif protocol == UDP and (address := _own_address(container, is_of_machine)):
                target = address, number
            else:
                continue
            for wanted in moved.get(inner, [real]):
                place = _place(wanted, _number(wanted) or _number(real), protocol)
                found.setdefault(place, PublishedPlace(place, target, number))
    return list(found.values())


def _own_address(container: Document, is_of_machine: Callable[[str], bool]) -> str:
    endpoints = (container["NetworkSettings"].get("Networks") or {}).values()
    return next((each["IPAddress"] for each in endpoints if each["Gateway"] and is_of_machine(each["Gateway"])), "")


def shown_bindings(wanted: list[Document], real_port: int) -> list[tuple[str, int]]:
    """Return the addresses and ports that a client is told for a moved binding."""
    return [(each.get("HostIp") or "0.0.0.0", _number(each) or real_port) for each in wanted]


def _number(binding: Document) -> int:
    """Return a binding's port, the first of its range, or 0 if the engine is to choose one."""
    return next(iter(range_of(str(binding.get("HostPort") or ""))), 0)


def _places(bindings: Bindings) -> list[Place]:
    wanted = ((each, protocol_of(inner)) for inner, group in bindings.items() for each in group or ())
    places = (_place(each, _number(each), protocol) for each, protocol in wanted if protocol in (TCP, UDP))
    return list(dict.fromkeys(place for place in places if place.port))


def _place(binding: Document, port: int, protocol: str) -> Place:
    address = binding.get("HostIp") or ""
    return Place(address if _is_loopback(address) else "", port, protocol)


def _includes_loopback(address: str) -> bool:
    return address in _LOOPBACK_OF or _is_loopback(address)


def _is_loopback(address: str) -> bool:
    try:
        return ipaddress.ip_address(address).is_loopback
    except ValueError:
        return False
