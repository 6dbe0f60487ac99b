"""Translates a Kubernetes Service's ClusterIP to one of its endpoints, in place of kube-proxy.

A virtual IP whose connections must cross the network of a container engine is translated in the same way.

A pod that stays on the pod network sends to the ClusterIP itself, if policy allows the endpoints. So does a pod that is
one of the endpoints, unless there is a policy or it has keys, because kube-proxy masquerades a connection that leads
back.

An allow list judges the endpoints outside AppSwitch by the ClusterIP, to which the pod has resolved the name.
"""

import ipaddress
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from typing import NamedTuple

from appswitch.model.address import is_v4, pack
from appswitch.model.containers.engine_namespace import PODS, EngineNamespace
from appswitch.model.routing.results import ByEngine, ByGateway, Decision, Deny, Direct, GoOutside, Reach, Refuse
from appswitch.model.telemetry.flow import NO_LISTENER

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
    #: True if the endpoints only decide whether policy allows the connect, which then goes to the address itself.
    by_kube_proxy: bool = False
    #: True if the destination is a virtual IP, and the endpoints are its instances' addresses on an engine's network.
    is_vip: bool = False
    #: What the pod's allow list says to the ClusterIP, as `granting.check` returns it. None if there is no list.
    listed: str | Deny | None = None


#: A ClusterIP, and the index of the endpoint that a connect has tried first.
Translation = tuple[Translate, int]


class Choice(NamedTuple):
    address: bytes
    port: int
    decision: Decision


def is_left_to_kube_proxy(client: EngineNamespace, service: ClusterIp, *, is_judged: bool) -> bool:
    """Return whether a pod sends to the ClusterIP itself, for kube-proxy or the network plugin to translate.

    It does while it stays on the pod network. It also does if it is an endpoint, because kube-proxy masquerades a
    connection that leads back to it; but not if a policy or group `is_judged` by the client's address.
    """
    if any(each.isolated or each.network != PODS for each in client.attachments):
        return True
    own = {pack(each.address) for each in client.attachments}
    return client.plain and not is_judged and any(address in own for address, _ in service.endpoints)


def first_index(service: ClusterIp, cookie: int) -> int:
    """Return the index of the endpoint that a socket tries first: a hash of its SO_COOKIE.

    native/core/transports/balance.c computes the same, so the connects that it leaves to Python do not change the
    endpoints' shares.
    """
    for _ in range(3):
        cookie = (cookie ^ cookie >> 32) * 0x9E3779B97F4A7C15 % (1 << 64)
    return (cookie >> 32) % (len(service.endpoints) or 1)


def choices(
    translate: Translate, at: Address, first: int, decide: Callable[[bytes, int], Decision | Translate]
) -> Iterator[Choice]:
    """Yield the endpoints in the order in which to try them, starting at index `first`. `decide` is called lazily.

    Endpoints without a listener come last. A denied one is yielded only if policy denies them all. If there are no
    endpoints, the only choice is a refusal at the ClusterIP's own address, `at`.
    """
    service = translate.service
    if translate.by_kube_proxy:
        yield _by_kube_proxy(translate, at, decide)
        return
    if not service.endpoints:
        yield Choice(*at, Refuse(NO_LISTENER, cluster_ip=service.name))
    not_listening: list[Choice] = []
    denied = []
    count = len(service.endpoints)
    for index in range(first, first + count):
        choice = _choice(translate, at, service.endpoints[index % count], decide)
        if isinstance(choice.decision, Deny):
            denied.append(choice)
        elif isinstance(choice.decision, ByEngine) and choice.decision.no_listener:
            not_listening.append(choice)
        else:
            yield choice
    yield from denied[:1] if len(denied) == count else not_listening


def later_choices(
    translation: Translation, at: Address, decide: Callable[[bytes, int], Decision | Translate]
) -> Iterator[Choice]:
    """Yield the `choices` other than the endpoint that was tried first."""
    translate, first = translation
    tried = translate.service.endpoints[first]
    return (choice for choice in choices(translate, at, first, decide) if (choice.address, choice.port) != tried)


def _choice(
    translate: Translate, at: Address, endpoint: Address, decide: Callable[[bytes, int], Decision | Translate]
) -> Choice:
    """Decide for one endpoint. Where an allow list lacks the endpoint itself, its verdict on the ClusterIP counts."""
    result = decide(*endpoint)
    decision = result.untranslated if isinstance(result, Translate) else result
    if (listed := translate.listed) is None:
        return Choice(*endpoint, decision)
    if isinstance(decision, Deny) and decision.without_list is not None:
        if isinstance(listed, Deny):
            return Choice(*at, listed)
        decision = decision.without_list
    elif not (isinstance(decision, GoOutside) and decision.unenforced):
        return Choice(*endpoint, decision)
    if isinstance(decision, GoOutside):
        decision = replace(decision, unenforced=listed if isinstance(listed, Deny) else None, listed_as=at)
    return Choice(*endpoint, decision)


def _by_kube_proxy(translate: Translate, at: Address, decide: Callable[[bytes, int], Decision | Translate]) -> Choice:
    """Decide a connect that leaves with the ClusterIP as its destination, so that any endpoint may get it.

    A pod of AppSwitch refuses a client that policy denies. Any other endpoint would not, so its denial holds for all.
    """
    allowed: ByEngine | None = None
    by_list: GoOutside | None = None
    denied = None
    for endpoint in translate.service.endpoints:
        match (choice := _choice(translate, at, endpoint, decide)).decision:
            case Deny(outside=True):
                return choice
            case Deny():
                denied = choice
            case ByGateway():
                return Choice(*at, translate.untranslated)
            case Reach(client=client, verdicts=[verdict, *_]) | ByEngine(client, verdict) | Direct(client, verdict):
                if allowed is None or verdict.audit:
                    allowed = ByEngine(client, verdict, translate.service.name)
        if isinstance(choice.decision, GoOutside) and choice.decision.listed_as:
            by_list = choice.decision
    if allowed is not None and by_list is not None:  # it needs an entry, so it is recorded as an outside address
        allowed = replace(allowed, service="", unenforced=by_list.unenforced)
    return Choice(*at, allowed) if allowed else denied or Choice(*at, translate.untranslated)


def found_service(decision: Decision | Translate) -> bool:
    """Return whether the decision is about a service in the table, so that waiting for one to appear is pointless."""
    if isinstance(decision, Translate):
        return decision.is_vip
    return isinstance(decision, Reach) or (isinstance(decision, Deny) and not decision.outside)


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
