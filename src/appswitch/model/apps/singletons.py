"""Decides which host has each *singleton*, a part of an application that must run only once. This module does no I/O.

A host has a singleton from its start until `app down` there, also while the part or the host is down. Every host keeps
and publishes all assignments, so that they outlast any one host. Of two assignments, the higher generation wins, unless
the policy's owners refuse its host.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Any, NamedTuple

from appswitch.model.apps import app_tags

#: A kind of record, with a part's label as its key: the host runs that part. Its value is [uid, is a singleton].
PART_RECORD = "part"
#: A kind of record, whose value has the cluster's label and all assignments that the host knows.
ASSIGNMENTS_RECORD = "singletons"
#: This many assignments with the longest names fit into one record. Those of released parts are dropped first.
MAX_ASSIGNMENTS = 180
MAX_LABEL_LENGTH = 200
_MAX_HOST_LENGTH = 128
_MAX_GENERATION = 1 << 62


class Assignment(NamedTuple):
    """The host of one singleton, or "" after `app down`. Only the user `uid` and root may change it by request."""

    generation: int
    host: str
    uid: int


class RunningPart(NamedTuple):
    """A part with at least one instance on `host`, which is "" for this host."""

    label: str
    host: str
    uid: int
    is_singleton: bool


def running_parts(records: Iterable[tuple[str, str, Any]]) -> list[RunningPart]:
    """Return the parts in the records of the kind PART_RECORD, without the malformed ones."""
    parts = []
    for host, label, value in records:
        match value:
            case [int(uid), bool(is_singleton), *_] if _is_label(label):
                parts.append(RunningPart(label, host, uid, is_singleton))
    return parts


def successor(previous: Assignment | None, host: str, uid: int) -> Assignment:
    """Return an assignment to `host` that wins over the previous one."""
    return Assignment(min(previous.generation + 1, _MAX_GENERATION) if previous else 1, host, uid)


def merge(views: Iterable[Mapping[str, Assignment]]) -> dict[str, Assignment]:
    """Return the latest assignment of each part. The order of the views does not matter."""
    latest: dict[str, Assignment] = {}
    for view in views:
        for label, assignment in view.items():
            latest[label] = max(assignment, latest.get(label, assignment))
    kept = sorted(latest, key=lambda label: (not latest[label].host, label))[:MAX_ASSIGNMENTS]
    return {label: latest[label] for label in kept}


def adopt(
    own: Mapping[str, Assignment], views: Mapping[str, Mapping[str, Assignment]], may_claim: Callable[[str, str], bool]
) -> dict[str, Assignment]:
    """Merge this host's assignments with the `views` of other hosts, by host. `may_claim` takes a host and a name.

    An assignment to a host that may not claim the name loses against any other, and so does a release that such a host
    reports. It still counts if there is no other, because that host may have had the part under an earlier policy.
    """
    rightful: list[dict[str, Assignment]] = []
    for author, view in (("", own), *views.items()):
        hosts = {label: assignment.host or author for label, assignment in view.items()}
        rightful.append(
            {label: view[label] for label, host in hosts.items() if not host or may_claim(host, _name_of(label))}
        )
    return merge([merge([own, *views.values()]) | merge(rightful)])


def _name_of(label: str) -> str:
    return app_tags.split(label)[0]


def encode(cluster: str, assignments: Mapping[str, Assignment]) -> list[object]:
    return [cluster, [[label, *assignment] for label, assignment in assignments.items()]]


def decode(cluster: str, value: object) -> dict[str, Assignment]:
    """Return the valid assignments in a result of `encode`, or none if it belongs to another cluster."""
    match value:
        case [str(label), [*rows], *_] if label == cluster:
            return dict(filter(None, map(_decode_row, rows[:MAX_ASSIGNMENTS])))
    return {}


def _decode_row(row: object) -> tuple[str, Assignment] | None:
    match row:
        case [str(label), int(generation), str(host), int(uid), *_]:
            has_valid_names = _is_label(label) and _is_text(host, _MAX_HOST_LENGTH)
            if has_valid_names and 0 < generation <= _MAX_GENERATION and 0 <= uid < 1 << 32:
                return label, Assignment(generation, host, uid)
    return None


def _is_label(text: str) -> bool:
    return _is_text(text, MAX_LABEL_LENGTH) and app_tags.split(text)[1] is not None


def _is_text(text: str, max_size: int) -> bool:
    return text.isprintable() and len(text.encode()) <= max_size
