"""Decides which processes a signal tracer examines before any of their calls has failed (`--restart-calls auto`).

Signals are given as bit masks, in which bit 0 is signal 1.

The signals of interest are SIGCHLD, SIGALRM, SIGVTALRM and SIGPROF. A process that handles one without SA_RESTART is
traced, with its forks, until they execute another command. A process whose handlers have SA_RESTART is released at
once, or at its next signal if all its threads wait in an event loop, so a call can fail if it removes that flag later.
It stays traced if it has installed a seccomp filter of its own.
"""

from __future__ import annotations

import re
import signal
from collections.abc import Sequence

#: The signals of children and timers. Unlike others, they arrive in the ordinary course of a program.
RECURRING_SIGNALS = (signal.SIGCHLD, signal.SIGALRM, signal.SIGVTALRM, signal.SIGPROF)
RECURRING = sum(1 << each - 1 for each in RECURRING_SIGNALS)
BUSYBOX = "busybox"
_SHELLS = re.compile(r"-?(?:a|ba|da|c|tc|fi|hu|k|mk|ya|z)?sh(?:-static|[-0-9.]*)")
_NGINX = re.compile(r"nginx(?:-debug)?")


def is_exempt(name: str) -> bool:
    """Return whether the command with this name is not worth examining. It is still traced once a call has failed.

    Shells start many children and leave the network to them. nginx blocks these signals in the only process that has
    children.
    """
    return bool(_SHELLS.fullmatch(name) or _NGINX.fullmatch(name))


def busybox_applet(arguments: Sequence[str]) -> str:
    """Return the name of the command that BusyBox runs for these arguments."""
    names = (argument.rpartition("/")[2] for argument in arguments[:2])
    return next((name for name in names if name != BUSYBOX), BUSYBOX)
