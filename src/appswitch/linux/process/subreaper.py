"""Makes a process the parent of its orphaned descendants (PR_SET_CHILD_SUBREAPER, prctl(2))."""

from appswitch.linux import libc

_PR_SET_CHILD_SUBREAPER = 36


def adopt_orphans() -> None:
    """Become the parent of each descendant whose own parent exits. Raises OSError."""
    libc.call("prctl", _PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
