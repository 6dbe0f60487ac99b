"""Converts a pod's labels to tags, and finds whether a NetworkPolicy selects it. The input is the API's JSON.

A long key is cut and ends with a digest, and an empty value becomes "-". If the tags do not fit, generated labels such
as pod-template-hash are left out first.

A key is cut if it has more than 53 characters. All tags of a pod together can have at most 1,024 bytes, and the agent
warns about labels that do not fit.
"""

import hashlib
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from appswitch.features.kubernetes.services import Object
from appswitch.model.containers.engine_tags import LABEL, SERVICE_ACCOUNT
from appswitch.model.identity import MAX_TAG_COUNT, MAX_TAGS_SIZE

#: The tag value for an empty label. A tag's value cannot be empty, and no label can have this value.
EMPTY = "-"

_MAX_KEY_LENGTH = 63
#: Space reserved for the tags that the switch adds itself: namespace, network and access.
_RESERVED_BYTES, _RESERVED_TAGS = 160, 4
_ANNOTATION = "appswitch.tag."
#: Network plugins shape the traffic of a pod with one of these annotations.
_BANDWIDTH = ("kubernetes.io/ingress-bandwidth", "kubernetes.io/egress-bandwidth")
#: Labels that controllers generate. They are dropped first if not all labels fit.
_GENERATED_LABELS = ("pod-template-hash", "controller-revision-hash", "pod-template-generation", "controller-uid")


class Pod(NamedTuple):
    """A pod on this node. `tags` are KEY=VALUE strings, and `omitted` has the keys of the labels that did not fit."""

    namespace: str
    uid: str
    labels: Mapping[str, str]
    tags: tuple[str, ...]
    omitted: tuple[str, ...]
    has_bandwidth_limit: bool = False


class NetworkPolicy(NamedTuple):
    """The part of a NetworkPolicy that says which pods it applies to."""

    namespace: str
    selector: Object


def read_pod(item: Object) -> Pod:
    """Parse a Pod. Its service account and as many labels as fit beside its annotated tags become tags."""
    meta = item["metadata"]
    labels = meta.get("labels") or {}
    tags = [f"{SERVICE_ACCOUNT}={item['spec'].get('serviceAccountName') or 'default'}"]
    annotated = [
        f"{key.removeprefix(_ANNOTATION)}={value}"
        for key, values in (meta.get("annotations") or {}).items()
        if key.startswith(_ANNOTATION)
        for value in values.split(",")
    ]
    bytes_left = MAX_TAGS_SIZE - _RESERVED_BYTES - len(",".join(tags + annotated).encode())
    omitted = []
    for key in sorted(labels, key=lambda key: (key.endswith(_GENERATED_LABELS), len(key), key)):
        tag = f"{tag_key(key)}={labels[key] or EMPTY}"
        if len(tag) < bytes_left and len(tags) + len(annotated) < MAX_TAG_COUNT - _RESERVED_TAGS:
            tags.append(tag)
            bytes_left -= len(tag) + 1
        else:
            omitted.append(key)
    is_limited = any(key in (meta.get("annotations") or {}) for key in _BANDWIDTH)
    return Pod(meta["namespace"], meta["uid"], labels, tuple(sorted(tags)), tuple(omitted), is_limited)


def tag_key(label: str) -> str:
    """Convert a label key to a tag key. Slashes become underscores, and a long key is truncated and gets a digest."""
    key = LABEL + label.replace("/", "_")
    if len(key) <= _MAX_KEY_LENGTH:
        return key
    return f"{key[: _MAX_KEY_LENGTH - 9]}-{hashlib.sha256(label.encode()).hexdigest()[:8]}"


def read_policy(item: Object) -> NetworkPolicy:
    return NetworkPolicy(item["metadata"]["namespace"], (item.get("spec") or {}).get("podSelector") or {})


def is_selected(pod: Pod, policies: Iterable[NetworkPolicy]) -> bool:
    return any(policy.namespace == pod.namespace and _matches(policy.selector, pod.labels) for policy in policies)


def _matches(selector: Object, labels: Mapping[str, str]) -> bool:
    if any(labels.get(key) != value for key, value in (selector.get("matchLabels") or {}).items()):
        return False
    return all(_expression_matches(expression, labels) for expression in selector.get("matchExpressions") or ())


def _expression_matches(expression: Object, labels: Mapping[str, str]) -> bool:
    """Evaluate one selector expression. An unknown operator matches, which keeps the pod on the pod network."""
    exists, listed = expression["key"] in labels, labels.get(expression["key"]) in (expression.get("values") or ())
    outcomes = {"In": listed, "NotIn": not listed, "Exists": exists, "DoesNotExist": not exists}
    return outcomes.get(expression["operator"], True)
