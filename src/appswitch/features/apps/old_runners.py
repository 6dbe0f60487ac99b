"""Recognizes a runner of version 0.5.0 that can no longer start parts, so that a command can replace it.

Under root, such a runner looks for a file of its installation at each start of a part, and fails if a reinstall has
moved the package. It does not tell where that was, so only the output of such a start shows the problem.
"""

from collections.abc import Iterable

from appswitch.features.apps.status import InstanceStatus

_LAST_FRAME = "line 49, in _leave_installation_to_its_owner"


def has_lost_installation(rows: Iterable[InstanceStatus]) -> bool:
    """Return whether one of these instances could not start, because the runner's installation is gone."""
    return any(_LAST_FRAME in line for row in rows if not row.is_ok for line in row.last_lines)
