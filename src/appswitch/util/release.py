"""The number of this release, and the one check of another process's number. No I/O.

A release takes over live from the previous one, shares a cluster with it, and talks to its switch and its runners. So a
switch, a runner and a host each tell their number, and whoever meets one asks `is_compatible`. What only the previous
release needs is in `previous_release.py`. Stored files have versions of their own, which `formats.py` lists.
"""

#: Each release increments this, whatever its version is called.
NUMBER = 10
#: The version of the release before this one, through which anything older must be upgraded.
PREVIOUS_VERSION = "0.9.0"
#: Stands for the number of any release that is older than the previous one, and tells none.
TOO_OLD = 0


def is_compatible(number: int, other: int = NUMBER) -> bool:
    """Return whether processes of two releases can work together: the two are equal, or one follows the other."""
    return abs(number - other) <= 1
