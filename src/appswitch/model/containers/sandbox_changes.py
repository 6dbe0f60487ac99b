"""What follows for a container when its engine, or Kubernetes, says something new of its networks. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from appswitch.model.containers import engine_tags
from appswitch.model.containers.container import Attachment, Container
from appswitch.model.containers.engine_tags import ACCESS, INTERNAL, ISOLATED, LABEL, NETWORK, SERVICE_ACCOUNT
from appswitch.model.containers.sandbox import PODS, PodFacts, network_tags
from appswitch.model.identity import TAG_COUNT_MOST, Refusal, Tags, check_tags


class Retagged(NamedTuple):
    """`dropped`: the keys of a pod's labels that do not fit."""

    tags: Tags
    dropped: list[str]


def attachments(
    before: Sequence[Attachment], found: Iterable[Attachment], neighbours: Sequence[Attachment]
) -> list[Attachment]:
    """The addresses that a sandbox has now, with what is known of their networks.

    A new address is on the network of a neighbour with the same subnet: an engine lets no two networks overlap, and
    removes none that has members. Otherwise the network counts as unknown and internal.
    """
    known = {each.address: each for each in before}
    result = []
    for each in found:
        if each.address not in known or not known[each.address].network:
            same = (other for other in neighbours if other.network and other.subnet == each.subnet)
            model = next(same, known.get(each.address, each._replace(internal=True)))
            known[each.address] = model._replace(address=each.address)
        result.append(known[each.address])
    return result


def of_pod(container: Container, found: Iterable[Attachment], pod: PodFacts | None) -> Container:
    """A pod is on a network with the others only while it is certain that no NetworkPolicy selects it."""
    selected = None if pod is None else pod.selected
    network = PODS if selected is False and container.access != ISOLATED else ""
    places = [Attachment(each.address, each.prefix, network, routed=True) for each in found]
    return container._replace(attachments=places, selected=container.selected if selected is None else selected)


def tags(before: Tags, container: Container, pod: PodFacts | None) -> Retagged:
    """Replace the tags that say what the engine knows. Raises Refusal if they do not fit beside the user's."""
    if not container.access:
        ours = []
    elif container.selected or container.access == ISOLATED:
        ours = [(ACCESS, ISOLATED)]
    else:
        places = container.attachments
        closed = container.plain and not container.in_pod and all(each.internal for each in places)
        ours = [(ACCESS, INTERNAL if closed else container.access)]
        ours += network_tags(places)
    kept = [pair for pair in before if pair[0] not in (ACCESS, NETWORK)] if container.access else list(before)
    if pod is None:
        return Retagged(_checked([*kept, *ours]), [])
    kept = [pair for pair in kept if pair[0] != SERVICE_ACCOUNT and not pair[0].startswith(LABEL)]
    result, dropped = _checked([*kept, *ours]), []
    for pair in sorted(pod.tags, key=lambda pair: pair[0] != SERVICE_ACCOUNT):
        try:
            result = _checked([*result, pair] if engine_tags.is_reserved(pair[0]) else result)
        except Refusal:
            dropped.append(pair[0])
    return Retagged(result, dropped)


def without_networks(before: Tags) -> Tags:
    return tuple(pair for pair in before if pair[0] != NETWORK)


def _checked(pairs: Iterable[tuple[str, str]]) -> Tags:
    found = check_tags(map("=".join, pairs))
    if len(found) > TAG_COUNT_MOST:
        raise Refusal(f"{len(found)} tags, with those of its engine, are too many: give at most {TAG_COUNT_MOST}")
    return found
