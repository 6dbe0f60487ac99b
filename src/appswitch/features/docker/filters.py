"""Translates the parameter `filters` of listings, events and prunes. This module does no I/O."""

import json
import re
from collections.abc import Sequence

from appswitch.features.docker import ports
from appswitch.features.docker.names import OWNER_LABEL, PROJECT_LABEL, Names
from appswitch.features.docker.settings import DockerError, Document

Filters = dict[str, list[str]]
_LABEL, _NOT_LABEL = "label", "label!"
#: The field of a listed port that each filter compares.
PORT_FIELDS = {"publish": "PublicPort", "expose": "PrivatePort"}
_PROJECT = f"{PROJECT_LABEL}="


def parse(text: str) -> Filters:
    """Parse both forms, in which the values are a list or the keys of an object. Raises DockerError."""
    try:
        parsed = json.loads(text or "{}") or {}
        if all(isinstance(values, list | dict) for values in parsed.values()):
            return {key: list(map(str, values)) for key, values in parsed.items() if values}
    except ValueError, AttributeError:
        pass
    raise DockerError(f"the filters {text[:200]!r} are not a JSON object of lists")


def encode(filters: Filters) -> str:
    return json.dumps({key: dict.fromkeys(values, True) for key, values in filters.items()}) if filters else ""


def has_project(filters: Filters) -> bool:
    """Return whether the filters select one Compose project."""
    return any(label.startswith(_PROJECT) for label in filters.get(_LABEL, ()))


def with_real_project(filters: Filters, names: Names) -> Filters:
    def real(label: str) -> str:
        return _PROJECT + names.real_project(label.removeprefix(_PROJECT)) if label.startswith(_PROJECT) else label

    return filters | {key: list(map(real, filters[key])) for key in (_LABEL, _NOT_LABEL) if key in filters}


def for_events(filters: Filters, names: Names) -> Filters:
    """Return filters that also match the real names. An event must match only one of a key's values."""
    named = [key for key in ("container", "volume", "network") if key in filters]
    return with_real_project(filters, names) | {key: [*filters[key], *map(names.real, filters[key])] for key in named}


def matches_name(patterns: Sequence[str], names: Sequence[str]) -> bool:
    """Apply a filter `name` to an object's shown names. The engine would also search the prefix."""
    for pattern in patterns:
        try:
            if any(pattern == name or re.search(pattern, name) for name in names):
                return True
        except re.error:  # the engine ignores such a pattern too
            continue
    return not patterns


def matches_ports(selection: Filters, rows: Sequence[Document]) -> bool:
    """Apply the filters `publish` and `expose` to a container's shown ports. It must match one value of either."""
    for key, value in ((key, value) for key, values in selection.items() for value in values):
        numbers, _, protocol = ports.with_protocol(value).partition("/")
        if any(row["Type"] == protocol and row.get(PORT_FIELDS[key], -1) in ports.range_of(numbers) for row in rows):
            return True
    return not selection


def for_prune(filters: Filters, names: Names) -> list[Filters]:
    """Return the filters of the prunes that together remove what the copy lists. Raises DockerError."""
    filters = with_real_project(filters, names)
    own = [filters | {_LABEL: [*filters.get(_LABEL, ()), selector]} for selector in names.selectors]
    if names.is_separate:
        return own
    if _NOT_LABEL in filters:  # the engine spares only what has all labels of this filter
        raise DockerError("with the filter label!, a prune cannot spare the other copies: use label instead")
    return [*own, filters | {_NOT_LABEL: [OWNER_LABEL]}]
