"""Decides how a sandbox's processes relate to the caller's process group and terminal.

native/launcher/job.c makes the same choice between the first two arrangements.
"""

from collections.abc import Sequence
from typing import NamedTuple

#: The command stays in the caller's process group, as it would natively. That group has no number in the sandbox.
SHARED_GROUP = "shared group"
#: The command leads a group, which gets the terminal whenever the caller's has it. Job control needs that number.
OWN_GROUP = "own group"
#: The sandbox has its own session, and its own pseudo-terminal in the place of any that it would inherit.
OWN_SESSION = "own session"

_SHELLS = ("ash", "bash", "csh", "dash", "fish", "ksh", "mksh", "sh", "tcsh", "zsh")


class JobFacts(NamedTuple):
    """What `run` knows of its own start."""

    is_interactive: bool  # standard input and output are the controlling terminal, and standard error is no pipe
    leads_group: bool
    has_signal_scope: bool  # Landlock keeps a signal to the whole group from the members outside the sandbox
    outlasts_terminal: bool  # processes may remain when the user types to another program


def arrangement(facts: JobFacts, argv: Sequence[str]) -> str:
    """Return the arrangement for a command. It takes the terminal from no other process that may want it."""
    if facts.outlasts_terminal:
        return OWN_SESSION
    if facts.is_interactive and (facts.leads_group or _is_interactive_shell(argv)):
        return OWN_GROUP
    return SHARED_GROUP if facts.has_signal_scope else OWN_SESSION


def _is_interactive_shell(argv: Sequence[str]) -> bool:
    """Return whether a command is a shell without a script. Natively, that takes the terminal for itself too."""
    has_only_options = all(word.startswith("--") or (word.startswith("-") and "c" not in word) for word in argv[1:])
    return argv[0].rpartition("/")[2] in _SHELLS and has_only_options
