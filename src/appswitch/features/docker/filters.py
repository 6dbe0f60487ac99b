"""Translates the parameter `filters` of listings, events and prunes. This module does no I/O."""

import json
import re
from collections.abc import Callable, Sequence
from datetime import datetime

from appswitch.features.docker import ports
from appswitch.features.docker.images.tags import ImageTags
from appswitch.features.docker.names import CONTAINERS, OWNER_LABEL, PROJECT_LABEL, VOLUMES, Names, labels_of
from appswitch.features.docker.settings import DockerError, Document

Filters = dict[str, list[str]]
_LABEL, _NOT_LABEL = "label", "label!"
#: The field of a listed port that each filter compares.
PORT_FIELDS = {"publish": "PublicPort", "expose": "PrivatePort"}
_PROJECT = f"{PROJECT_LABEL}="
#: Since Docker 23, the engine gives this label to a volume without a name.
ANONYMOUS_LABEL = "com.docker.volume.anonymous"
_TRUE = frozenset(("1", "t", "T", "true", "True", "TRUE"))
#: The units of Go's durations, such as `1h30m`. Microseconds may also be written with the micro sign or a Greek mu.
_SECONDS = {"ns": 1e-9, "us": 1e-6, "\u00b5s": 1e-6, "\u03bcs": 1e-6, "ms": 1e-3, "s": 1, "m": 60, "h": 3600}
_DURATION_PART = rf"(\d+(?:\.\d*)?|\.\d+)({'|'.join(_SECONDS)})"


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


def with_private_tags(filters: Filters, key: str, names: Names) -> Filters:
    """Return filters in which the one that names images also matches the copy's private tags."""
    if key not in filters:
        return filters
    return filters | {key: [*filters[key], *map(ImageTags(names.owner).real, filters[key])]}


def for_events(filters: Filters, names: Names) -> Filters:
    """Return filters that also match the real names. An event must match only one of a key's values."""
    named = [key for key in ("container", "volume", "network") if key in filters]
    real = {key: [form for name in filters[key] for form in (name, *names.real_forms(name))] for key in named}
    return with_private_tags(with_real_project(filters, names), "image", names) | real


def matches_name(patterns: Sequence[str], kind: str, shown: str) -> bool:
    """Apply a filter `name` to an object's shown name. The engine would also search the prefix."""
    names = [shown, f"/{shown}"] if kind == CONTAINERS else [shown]
    for pattern in patterns:
        try:
            if any(pattern == name or re.search(pattern, name) for name in names):
                return True
        except re.error:  # the engine ignores such a pattern too
            continue
    return not patterns


def take_ports(filters: Filters) -> Filters:
    """Remove and return the filters that `matches_ports` must apply, because the engine would compare its own numbers.

    A malformed one stays, so that the engine refuses it.
    """
    by_port = {key: filters[key] for key in PORT_FIELDS if key in filters}
    values = (value for group in by_port.values() for value in group)
    if "publish" not in by_port or not all(ports.range_of(value.partition("/")[0]) for value in values):
        return {}
    return {key: filters.pop(key) for key in by_port}


def matches_ports(selection: Filters, rows: Sequence[Document]) -> bool:
    """Apply the filters `publish` and `expose` to a container's shown ports. It must match one value of either."""
    for key, value in ((key, value) for key, values in selection.items() for value in values):
        numbers, _, protocol = ports.with_protocol(value).partition("/")
        if any(row["Type"] == protocol and row.get(PORT_FIELDS[key], -1) in ports.range_of(numbers) for row in rows):
            return True
    return not selection


def for_prune(filters: Filters, names: Names) -> list[Filters]:
    """Return the filters of the prunes that together remove what the copy lists, or none if no filters can do that."""
    filters = with_real_project(filters, names)
    own = [filters | {_LABEL: [*filters.get(_LABEL, ()), selector]} for selector in names.selectors]
    if names.is_separate:
        return own
    if _NOT_LABEL in filters or names.kept_by_others:  # the engine spares only what has all labels of `label!`
        return []
    # A container has an empty owner if it was created outside all copies, from an image that a copy has committed.
    emptied = filters | {_LABEL: [*filters.get(_LABEL, ()), f"{OWNER_LABEL}="]}
    return [*own, emptied, filters | {_NOT_LABEL: [OWNER_LABEL]}]


def prune_selection(
    filters: Filters, kind: str, now: float, *, takes_named_volumes: bool
) -> Callable[[Document], bool]:
    """Return the test of whether the engine's prune would remove a listed object that is unused. Raises DockerError.

    The engine must have accepted the filters. `now` is in seconds since the epoch.
    """
    if unknown := filters.keys() - {_LABEL, _NOT_LABEL, "until", "all"}:
        raise DockerError(f"with the filter {min(unknown)}, this prune cannot spare the other copies: leave it out")
    wanted, spared = list(filters.get(_LABEL, ())), filters.get(_NOT_LABEL)
    if kind == VOLUMES and not (takes_named_volumes or _TRUE.intersection(filters.get("all", ()))):
        wanted.append(ANONYMOUS_LABEL)
    until = min((_moment(text, now) for text in filters.get("until", ())), default=None)

    def selects(row: Document) -> bool:
        if (kind == VOLUMES and row.get("Options")) or row.get("ConfigOnly") or row.get("Ingress"):
            return False
        if until is not None and _latest_creation(row) > until:
            return False
        return _has_labels(row, wanted) and not (spared and _has_labels(row, spared))

    return selects


def _latest_creation(row: Document) -> float:
    """Return the latest time at which an object may have been created. A container's listing has whole seconds."""
    created = row["Created"] if "Created" in row else row["CreatedAt"]
    return created + 1 if isinstance(created, int) else datetime.fromisoformat(created).timestamp()


def _has_labels(row: Document, selectors: Sequence[str]) -> bool:
    """Return whether an object has each of these labels, which are KEY or KEY=VALUE."""
    labels = labels_of(row)
    pairs = (selector.partition("=") for selector in selectors)
    return all(key in labels and (not equals or labels[key] == value) for key, equals, value in pairs)


def _moment(text: str, now: float) -> float:
    """Return the seconds since the epoch for a duration before now, a date, or such seconds. Raises DockerError."""
    if re.fullmatch(rf"[-+]?(?:{_DURATION_PART})+", text):
        seconds = sum(float(number) * _SECONDS[unit] for number, unit in re.findall(_DURATION_PART, text))
        return int(now + seconds if text.startswith("-") else now - seconds)
    try:
        if "-" not in text:
            return float(text)
        with_time = re.sub(r"^(\d+-\d+-\d+)(?=[-+Z])", r"\1T00", text)
        return datetime.fromisoformat(with_time).timestamp()
    except ValueError:
        raise DockerError(f"the time {text[:200]!r} cannot be read: give a duration such as 24h") from None
