"""Translates a Kubernetes Service's ClusterIP to one of its endpoints, in place of kube-proxy."""

from __future__ import annotations

import ipaddress
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import NamedTuple

from appswitch.model.address import is_v4, pack
from appswitch.model.containers.sandbox import Sandbox
from appswitch.model.flow import NO_LISTENER
from appswitch.model.routing.results import ByEngine, Decision, Deny, Refuse

#: A larger Service is left to kube-proxy.
MAX_ENDPOINTS = 2000
#: The maximum number of seconds for which a report of the Kubernetes node agent stays valid without renewal.
MAX_LEASE = 5.0
_MAX_NAME = 200

Address = tuple[bytes, int]


@dataclass(frozen=True, slots=True)
class ClusterIp:
    """One TCP port of a Service."""

    name: str
    endpoints: tuple[Address, ...]


@dataclass(frozen=True, slots=True)
class Translate:
    """The destination is a ClusterIP, so each connect picks an endpoint and takes that one's decision."""

    service: ClusterIp
    #: The decision for the address itself. It applies if another Service has this one as an endpoint.
    untranslated: Decision


class Choice(NamedTuple):
    address: bytes
    port: int
    decision: Decision


def applies_to(client: Sandbox | None) -> bool:
    """Return whether to translate for this client: a pod without firewall rules of its own, such as a mesh's."""
    return client is not None and client.pod and not any(each.isolated for each in client.attachments)


def choices(
    service: ClusterIp, at: Address, first: int, decide: Callable[[bytes, int], Decision | Translate]
) -> Iterator[Choice]:
    """Yield the endpoints in the order in which to try them, starting at index `first`. `decide` is called lazily.

    Endpoints without a listener come last. A denied one is yielded only if policy denies them all. If there are no
    endpoints, the only choice is a refusal at the ClusterIP's own address, `at`.
    """
    if not service.endpoints:
        yield Choice(*at, Refuse(NO_LISTENER, cluster_ip=service.name))
    not_listening: list[Choice] = []
    denied, count = [], len(service.endpoints)
    for index in range(first, first + count):
        address, port = service.endpoints[index % count]
        decision = decide(address, port)
        choice = Choice(address, port, decision.untranslated if isinstance(decision, Translate) else decision)
        if isinstance(choice.decision, Deny):
            denied.append(choice)
        elif isinstance(choice.decision, ByEngine) and choice.decision.no_listener:
            not_listening.append(choice)
        else:
            yield choice
    yield from denied[:1] if len(denied) == count else not_listening


def parse(key: str, value: object) -> tuple[Address, ClusterIp | None]:
    """Parse the node agent's entry "ADDRESS PORT": [name, endpoints] or None. Raises ValueError if it is malformed."""
    address = parse_address(key)
    match value:
        case None:
            return address, None
        case [str(name), [*texts]] if len(texts) <= MAX_ENDPOINTS and len(name) <= _MAX_NAME and name.isprintable():
            endpoints = tuple(map(parse_address, texts))
            if all(is_v4(each) == is_v4(address[0]) for each, _ in endpoints):
                return address, ClusterIp(name, endpoints)
    raise ValueError(f"the entry for {key} is malformed")


def parse_address(text: object) -> Address:
    """Parse "ADDRESS PORT". Raises ValueError if it is malformed, or loopback, wildcard, link-local or multicast."""
    host, _, port = str(text).partition(" ")
    address = ipaddress.ip_address(host)
    address = getattr(address, "ipv4_mapped", None) or address
    local = address.is_loopback or address.is_unspecified or address.is_link_local or address.is_multicast
    if local or "%" in host or not 0 < int(port) < 1 << 16:
        raise ValueError(f"{text!r:.80} cannot be the address of a Service or an endpoint")
    return pack(str(address)), int(port)
