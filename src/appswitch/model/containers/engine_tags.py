"""Tags that say what a container's engine knows of it, and whom its networks keep apart. Pure.

Only containers with scoped names have them. No label or annotation can set one.
"""

from __future__ import annotations

import hashlib
import re

from appswitch.model.identity import Tags
from appswitch.model.policy.groups import groups

PROJECT, NAMESPACE, SERVICE_ACCOUNT = "compose.project", "k8s.namespace", "k8s.serviceaccount"
#: Before the key of a pod's label.
LABEL = "k8s.label."
#: One for each network on which the container reaches the other members.
NETWORK = "engine.network"
#: Whom it exchanges connections with at virtual IPs, besides the members of those networks.
ACCESS = "engine.access"

#: Programs reach it. It reaches programs, and containers that are public or have its group.
MEMBERS = "members"
#: As MEMBERS, and all containers reach it: it has a name or an address of the user's choice.
PUBLIC = "public"
#: Programs reach it. It reaches nobody else, because its networks do not lead outside.
INTERNAL = "internal"
#: Nobody. Rules that the switch does not know apply to it: a NetworkPolicy, or its own firewall.
ISOLATED = "isolated"

_MAX_LABEL = 63


def is_reserved(key: str) -> bool:
    return key in (PROJECT, NAMESPACE, SERVICE_ACCOUNT, NETWORK, ACCESS) or key.startswith(LABEL)


def misplaced_labels(tags: Tags) -> list[str]:
    """A warning for each label of a pod that was probably meant to be an annotation."""
    keys = (key.removeprefix(LABEL) for key, _ in tags if key.startswith(LABEL + "appswitch."))
    return [f"the label {key} has no effect on a pod: make it an annotation" for key in keys]


def values(tags: Tags, key: str) -> set[str]:
    return {value for its, value in tags if its == key}


def separation(client: Tags, server: Tags) -> str | None:
    """Why the engine's networks forbid a connection to a virtual IP; None if they do not."""
    ours, theirs = values(client, ACCESS), values(server, ACCESS)
    if not (ours or theirs):
        return None
    if ISOLATED in ours | theirs:
        side = "client" if ISOLATED in ours else "service"
        return f"the {side} has a NetworkPolicy or a firewall of its own, so only its engine's address may be used"
    if values(client, NETWORK) & values(server, NETWORK):
        return None
    if INTERNAL in ours:
        return "the client is on internal networks only, and the service is on none of them"
    if not (ours and theirs) or PUBLIC in theirs or groups(server):
        return None
    return "client and service share no network of their engine"


def as_label(text: str) -> str:
    """A part of a name, made of an engine's word. Words that differ by more than case give different parts."""
    low = text.lower()
    if re.fullmatch(rf"(?!-)[a-z0-9_-]{{1,{_MAX_LABEL}}}(?<!-)", low):
        return low
    digest = hashlib.sha256(low.encode(errors="replace")).hexdigest()[:8]
    return f"{re.sub(r'[^a-z0-9_]+', '-', low).strip('-')[: _MAX_LABEL - 9]}-{digest}".lstrip("-")


def unscoped(name: str, tags: Tags) -> str:
    """The name without its Compose project: `db` of `db.shop`."""
    if "." in name:
        for key, value in tags:
            if key == PROJECT:
                return name.removesuffix(f".{as_label(value)}")
    return name
