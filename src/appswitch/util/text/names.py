"""Formats a list of names for a message, and groups the names that one message concerns."""

from collections.abc import Hashable, Iterable, Mapping

_MAX_LISTED, _MAX_LENGTH = 5, 63
MAX_HOSTS_LISTED = 64


def format_names(names: Iterable[object], limit: int = _MAX_LISTED) -> str:
    """Return the first few names, separated by commas, and the number of the others."""
    truncated = [str(name)[:_MAX_LENGTH] for name in names]
    more = f" and {len(truncated) - limit} more" if len(truncated) > limit else ""
    return ", ".join(truncated[:limit]) + more


def format_hosts(names: list[str]) -> str:
    """Return "host a", or "hosts a, b". It names enough of them to show the extent of an outage."""
    return f"{'host' if len(names) == 1 else 'hosts'} {format_names(names, MAX_HOSTS_LISTED)}"


def format_each(names: list[str]) -> str:
    """Return "a", or "each of a, b", so that the rest of the sentence is singular either way."""
    return names[0] if len(names) == 1 else f"each of {format_names(names, MAX_HOSTS_LISTED)}"


def group_names[T: Hashable](values: Mapping[str, T]) -> dict[T, list[str]]:
    """Return the sorted names that have each value, such as the hosts that have each problem."""
    groups: dict[T, list[str]] = {}
    for name in sorted(values):
        groups.setdefault(values[name], []).append(name)
    return groups


def describe_each(predicates: Mapping[str, str]) -> list[str]:
    """Return one sentence for all hosts that have the same predicate, such as "cannot save its keys"."""
    return [
        f"{'' if len(names) == 1 else 'each of the '}{format_hosts(names)} {predicate}"
        for predicate, names in group_names(predicates).items()
    ]


def merge_omissions(warnings: Iterable[str]) -> list[str]:
    """Merge the warnings of a query to all hosts, which has one for each omitted host, into one for each cause."""
    omitted = {}
    others = []
    for warning in warnings:
        subject, verb, cause = warning.partition(" is omitted: ")
        if verb and subject.startswith("host "):
            omitted[subject.removeprefix("host ")] = verb.lstrip() + cause
        else:
            others.append(warning)
    return describe_each(omitted) + others
