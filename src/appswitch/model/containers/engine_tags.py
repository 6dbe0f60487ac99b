"""The tags that record what a container engine knows of a container, and the network isolation that they imply.

Only containers whose names are scoped by project or namespace have them. No label or annotation can set one.
"""

import hashlib
import re

from appswitch.model.identity import Tags
from appswitch.model.policy.groups import groups

PROJECT, NAMESPACE, SERVICE_ACCOUNT = "compose.project", "k8s.namespace", "k8s.serviceaccount"
#: The prefix of the tags that hold a pod's labels.
LABEL = "k8s.label."
#: A container has this tag for each network on which it can reach the other members.
NETWORK = "engine.network"
#: Says who else it may exchange connections with at virtual IPs. The values follow.
ACCESS = "engine.access"

#: Ordinary programs can reach it. It can reach them, and containers that are PUBLIC or share its group.
MEMBERS = "members"
#: Like MEMBERS, but all containers can reach it, because the user gave it a name or an address.
PUBLIC = "public"
#: Ordinary programs can reach it. It can reach nothing else, because its networks have no route outside.
INTERNAL = "internal"
#: No direct connections, because rules unknown to the switch apply to it (`detours.STRICT`). Flat names have it too.
ISOLATED = "isolated"

_MAX_LABEL_LENGTH = 63


def is_reserved(key: str) -> bool:
    return key in (PROJECT, NAMESPACE, SERVICE_ACCOUNT, NETWORK, ACCESS) or key.startswith(LABEL)


def misplaced_labels(tags: Tags) -> list[str]:
    """Return a warning for each label of a pod that was probably meant to be an annotation."""
    keys = (key.removeprefix(LABEL) for key, _ in tags if key.startswith(LABEL + "appswitch."))
    return [f"the label {key} has no effect on a pod: make it an annotation" for key in keys]


def values(tags: Tags, key: str) -> set[str]:
    return {value for tag_key, value in tags if tag_key == key}


def has_rules(*sides: Tags) -> bool:
    """Return whether rules of its engine's network apply to any side, so that it may have no direct connections."""
    return any((ACCESS, ISOLATED) in tags for tags in sides)


def isolation_reason(client: Tags, server: Tags) -> str | None:
    """Return why the engine's networks forbid a connection to a virtual IP, or None if they allow it."""
    client_access, server_access = values(client, ACCESS), values(server, ACCESS)
    if not (client_access or server_access):
        return None
    if ISOLATED in client_access | server_access:
        side = "client" if ISOLATED in client_access else "service"
        cause = "a NetworkPolicy or a firewall of its own, or its link is down"
        return f"the {side} has {cause}, and no network of its engine connects the two"
    if values(client, NETWORK) & values(server, NETWORK):
        return None
    if INTERNAL in client_access:
        return "the client is on internal networks only, and the service is on none of them"
    if not (client_access and server_access) or PUBLIC in server_access or groups(server):
        return None
    return "client and service share no network of their engine"


def as_label(text: str) -> str:
    """Convert an engine's name to a DNS label. Names that differ by more than case give different labels."""
    lowered = text.lower()
    if re.fullmatch(rf"(?!-)[a-z0-9_-]{{1,{_MAX_LABEL_LENGTH}}}(?<!-)", lowered):
        return lowered
    digest = hashlib.sha256(lowered.encode(errors="replace")).hexdigest()[:8]
    return f"{re.sub(r'[^a-z0-9_]+', '-', lowered).strip('-')[: _MAX_LABEL_LENGTH - 9]}-{digest}".lstrip("-")


def scoped(service: str, project: str) -> str:
    """Return the name of a Compose project's service: `db.shop` for `db`."""
    return f"{service}.{as_label(project)}"


def unscoped(name: str, tags: Tags) -> str:
    """Return a name without its Compose project: `db` for `db.shop`."""
    if "." in name:
        for key, value in tags:
            if key == PROJECT:
                return name.removesuffix(f".{as_label(value)}")
    return name
