"""Recomputes a container's addresses and tags when its engine (such as Docker) or Kubernetes reports a change.

An *attachment* is an address on one of the engine's networks. The ACCESS and NETWORK tags say whom it may reach.
"""

from collections.abc import Collection, Iterable, Sequence
from typing import NamedTuple

from appswitch.model.containers import detours, engine_tags
from appswitch.model.containers.container import Attachment, Container
from appswitch.model.containers.engine_namespace import PODS, PodFacts, network_tags
from appswitch.model.containers.engine_tags import ACCESS, INTERNAL, ISOLATED, LABEL, NETWORK, SERVICE_ACCOUNT
from appswitch.model.identity import MAX_TAG_COUNT, Refusal, Tags, check_tags


class Retagged(NamedTuple):
    """A container's new tags. `dropped` has the keys of the pod's labels that did not fit."""

    tags: Tags
    dropped: list[str]


def attachments(
    before: Sequence[Attachment], current: Iterable[Attachment], neighbours: Sequence[Attachment]
) -> list[Attachment]:
    """Return the `current` addresses of a container or pod, completed with what is known of their networks.

    A new address is on the network of a neighbour with the same subnet, because an engine lets no two networks overlap
    and removes none that has members. Otherwise its network counts as unknown and internal.
    """
    by_address = {attached.address: attached for attached in before}
    result = []
    for attached in current:
        if attached.address not in by_address or not by_address[attached.address].network:
            same_subnet = (other for other in neighbours if other.network and other.subnet == attached.subnet)
            template = next(same_subnet, by_address.get(attached.address, attached._replace(internal=True)))
            by_address[attached.address] = template._replace(address=attached.address)
        result.append(by_address[attached.address])
    return result


def update_pod(container: Container, current: Iterable[Attachment], pod: PodFacts | None) -> Container:
    """Return a pod's updated container. It shares the pods' network only while known to have no NetworkPolicy."""
    selected = None if pod is None else pod.selected
    network = PODS if selected is False and container.access != ISOLATED else ""
    networks = [Attachment(attached.address, attached.prefix, network, routed=True) for attached in current]
    if pod is not None:
        container = with_detour(container, detours.OF_PODS, pod.detour)
    return container._replace(attachments=networks, selected=container.selected if selected is None else selected)


def with_detour(container: Container, replaced: Collection[str], cause: str) -> Container:
    """Return the container with this cause of a detour, if it is not "", in place of the `replaced` ones."""
    causes = {*(each for each in container.detours if each not in replaced), cause} - {""}
    return container if causes == set(container.detours) else container._replace(detours=sorted(causes))


def detour(containers: Iterable[Container]) -> str:
    """Return the main cause for which the engine namespace of these containers takes its engine's network, or ""."""
    causes: set[str] = set()
    for container in containers:
        causes.update(container.detours)
        if container.selected:
            causes.add(detours.NETWORK_POLICY)
        if container.access == ISOLATED:
            causes.add(detours.NET_ADMIN)
    return detours.main_cause(causes)


def tags(before: Tags, container: Container, pod: PodFacts | None) -> Retagged:
    """Return `before` with new engine tags. Raises Refusal if they do not fit beside the user's tags."""
    if container.access == ISOLATED or detour([container]) in detours.STRICT:
        network_state = [(ACCESS, ISOLATED)]
    elif not container.access:
        network_state = []
    else:
        networks = container.connected
        is_internal = container.plain and not container.in_pod and all(attached.internal for attached in networks)
        network_state = [(ACCESS, INTERNAL if is_internal else container.access), *network_tags(networks)]
    retained = [(key, value) for key, value in before if not (container.access and key in (ACCESS, NETWORK))]
    retained = [pair for pair in retained if pair != (ACCESS, ISOLATED)]
    if pod is None:
        return Retagged(_checked([*retained, *network_state]), [])
    retained = [(key, value) for key, value in retained if key != SERVICE_ACCOUNT and not key.startswith(LABEL)]
    result, dropped = _checked([*retained, *network_state]), []
    for key, value in sorted(pod.tags, key=lambda pair: pair[0] != SERVICE_ACCOUNT):  # the service account first
        try:
            result = _checked([*result, (key, value)] if engine_tags.is_reserved(key) else result)
        except Refusal:
            dropped.append(key)
    return Retagged(result, dropped)


def without_networks(before: Tags) -> Tags:
    return tuple(pair for pair in before if pair[0] != NETWORK)


def _checked(pairs: Iterable[tuple[str, str]]) -> Tags:
    checked = check_tags(map("=".join, pairs))
    if len(checked) > MAX_TAG_COUNT:
        raise Refusal(f"{len(checked)} tags, with those of its engine, are too many: give at most {MAX_TAG_COUNT}")
    return checked
