"""Finds the API groups of a cluster that have network policies other than the standard ones. The agent cannot
evaluate those, so pods stay on the pod network.
"""

from collections.abc import Callable, Collection, Mapping
from typing import Any

_KNOWN_GROUPS = frozenset(
    {
        *("cilium.io", "crd.projectcalico.org", "projectcalico.org", "crd.antrea.io"),
        *("policy.networking.k8s.io", "networking.k8s.aws"),
    }
)
_KIND, _STANDARD_GROUP = "NetworkPolicy", "networking.k8s.io"
#: Asks for aggregated discovery, which has all kinds in one document. Other servers answer with the groups' names only.
_ACCEPT = ",".join(
    [
        *(f"application/json;g=apidiscovery.k8s.io;v={each};as=APIGroupDiscoveryList" for each in ("v2", "v2beta1")),
        "application/json",
    ]
)


def discover(get: Callable[[str, str], Any]) -> dict[str, frozenset[str]]:
    """Return the kinds of each API group. `get` returns the document at a path below /apis, given an Accept header."""
    document = get("", _ACCEPT)
    if "groups" not in document:
        return {
            group["metadata"]["name"]: frozenset(
                (resource.get("responseKind") or {}).get("kind", "")
                for version in group.get("versions") or ()
                for resource in version.get("resources") or ()
            )
            for group in document.get("items") or ()
        }
    return {
        group["name"]: frozenset(
            resource["kind"]
            for version in group.get("versions") or ()
            for resource in (get(version["groupVersion"], "application/json") or {}).get("resources") or ()
        )
        for group in document["groups"]
    }


def with_other_policies(groups: Mapping[str, Collection[str]]) -> list[str]:
    """Return the groups that are known to have network policies, or that have a kind whose name says so."""
    return sorted(
        group
        for group, kinds in groups.items()
        if group in _KNOWN_GROUPS or any(_KIND in kind and (group, kind) != (_STANDARD_GROUP, _KIND) for kind in kinds)
    )
