"""A pod's tags, and whether a NetworkPolicy selects it. Pure: objects come in as the API's JSON."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from appswitch.kubernetes.services import Object
from appswitch.model.containers.engine_tags import LABEL, SERVICE_ACCOUNT
from appswitch.model.identity import MAX_TAG_COUNT, MAX_TAGS_SIZE

#: A tag's value cannot be empty, and a label's value cannot be this.
EMPTY = "-"
#: API groups with network policies of their own kinds, which the agent cannot evaluate.
OTHER_POLICY_GROUPS = frozenset({"cilium.io", "crd.projectcalico.org", "crd.antrea.io", "policy.networking.k8s.io"})

_MAX_KEY = 63
#: Room for the tags that the switch adds itself: namespace, network and access.
_RESERVED_BYTES, _RESERVED_TAGS = 160, 4
_ANNOTATION = "appswitch.tag."
#: Labels that controllers generate. They are the first to go when room is short.
_GENERATED = ("pod-template-hash", "controller-revision-hash", "pod-template-generation", "controller-uid")


class Pod(NamedTuple):
    """`tags`: as KEY=VALUE. `omitted`: the keys of the labels that did not fit among them."""

    namespace: str
    uid: str
    labels: Mapping[str, str]
    tags: tuple[str, ...]
    omitted: tuple[str, ...]


class Policy(NamedTuple):
    namespace: str
    selector: Object


def read_pod(item: Object) -> Pod:
    meta = item["metadata"]
    labels = meta.get("labels") or {}
    tags = [f"{SERVICE_ACCOUNT}={item['spec'].get('serviceAccountName') or 'default'}"]
    annotated = [
        f"{key.removeprefix(_ANNOTATION)}={value}"
        for key, values in (meta.get("annotations") or {}).items()
        if key.startswith(_ANNOTATION)
        for value in values.split(",")
    ]
    room = MAX_TAGS_SIZE - _RESERVED_BYTES - len(",".join(tags + annotated).encode())
    omitted = []
    for key in sorted(labels, key=lambda key: (key.endswith(_GENERATED), len(key), key)):
        tag = f"{tag_key(key)}={labels[key] or EMPTY}"
        if len(tag) < room and len(tags) + len(annotated) < MAX_TAG_COUNT - _RESERVED_TAGS:
            tags.append(tag)
            room -= len(tag) + 1
        else:
            omitted.append(key)
    return Pod(meta["namespace"], meta["uid"], labels, tuple(sorted(tags)), tuple(omitted))


def tag_key(label: str) -> str:
    """A slash becomes an underscore. A key that is too long is cut, and ends with a digest of the label's key."""
    key = LABEL + label.replace("/", "_")
    if len(key) <= _MAX_KEY:
        return key
    return f"{key[: _MAX_KEY - 9]}-{hashlib.sha256(label.encode()).hexdigest()[:8]}"


def read_policy(item: Object) -> Policy:
    return Policy(item["metadata"]["namespace"], (item.get("spec") or {}).get("podSelector") or {})


def is_selected(pod: Pod, policies: Iterable[Policy]) -> bool:
    return any(policy.namespace == pod.namespace and _matches(policy.selector, pod.labels) for policy in policies)


def _matches(selector: Object, labels: Mapping[str, str]) -> bool:
    if any(labels.get(key) != value for key, value in (selector.get("matchLabels") or {}).items()):
        return False
    return all(_holds(expression, labels) for expression in selector.get("matchExpressions") or ())


def _holds(expression: Object, labels: Mapping[str, str]) -> bool:
    """An unknown operator holds: then the pod stays on the pod network."""
    exists, listed = expression["key"] in labels, labels.get(expression["key"]) in (expression.get("values") or ())
    outcomes = {"In": listed, "NotIn": not listed, "Exists": exists, "DoesNotExist": not exists}
    return outcomes.get(expression["operator"], True)
