"""Finds the members of a cluster that do not answer. Their programs may still run, but are not in the table."""

from collections.abc import Iterable, Mapping
from typing import Any


def unreachable_hosts(members: Iterable[Mapping[str, Any]]) -> list[str]:
    """Return the names of those hosts among the rows of `appswitch members`."""
    return sorted(member["name"] for member in members if member["state"] in ("suspect", "failed"))
