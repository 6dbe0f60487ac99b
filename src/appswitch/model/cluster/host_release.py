"""Judges whether another host's release can share a cluster with this one, and words the refusals. No I/O.

A host that cannot is *incompatible*. It cannot join through this host, and this host cannot join beside it. If it is a
member all the same, this host ignores its services and its policy, and denies its clients, until either is
upgraded.
"""

from collections.abc import Iterable, Mapping
from typing import Any

from appswitch.util import previous_release, release
from appswitch.util.text.names import format_names
from appswitch.util.text.number import whole

#: The gossip tags that hold a member's version of AppSwitch, and its release number.
VERSION_TAG, NUMBER_TAG = "appswitch", "release"
_MAX_NUMBER = 1 << 31


def number_in(tags: Mapping[str, str]) -> int | None:
    """Return the release number of a member with these gossip tags, or None if it does not run AppSwitch."""
    if VERSION_TAG not in tags:
        return None
    return whole(tags.get(NUMBER_TAG, ""), 1, _MAX_NUMBER) or previous_release.number_of_version(tags[VERSION_TAG])


def incompatible(numbers: Mapping[str, int | None]) -> dict[str, int]:
    """Return the incompatible ones among these hosts, which are given with their release numbers."""
    return {
        name: number for name, number in numbers.items() if number is not None and not release.is_compatible(number)
    }


def refusals(hosts: Mapping[str, int]) -> list[str]:
    """Explain, on this host, why it refuses these incompatible hosts. The remedy follows the last colon."""
    older = sorted(name for name, number in hosts.items() if number < release.NUMBER)
    newer = sorted(hosts.keys() - set(older))
    texts = []
    if older:
        texts.append(
            f"some hosts are too old to share a cluster with this release ({format_names(older)}): upgrade them to "
            f"{release.PREVIOUS_VERSION} first"
        )
    if newer:
        texts.append(
            f"some hosts are more than one release newer than this one ({format_names(newer)}): upgrade this host, one "
            "release at a time"
        )
    return texts


def join_refusal(name: str, number: int) -> str:
    """Explain why an incompatible host may not join. Both hosts show this, so it calls neither "this host"."""
    if number < release.NUMBER:
        return f"host {name} is too old for this cluster: upgrade it to {release.PREVIOUS_VERSION} first"
    return f"host {name} is more than one release newer than this cluster: upgrade the cluster, one release at a time"


def upgrade_refusal(members: Iterable[Mapping[str, Any]]) -> str | None:
    """Return why a switch with these rows of `appswitch members` must not be upgraded to this release, or None.

    The upgrade would cut it off from the live hosts that it accepts now, and that this release refuses.
    """
    numbers: dict[str, int | None] = {
        row["name"]: release.TOO_OLD if previous_release.is_older_version(row["version"]) else row.get("release")
        for row in members
        if row["version"] and not row["own"] and row["state"] not in ("failed", "left") and not row.get("incompatible")
    }
    return "; ".join(refusals(incompatible(numbers))) or None
