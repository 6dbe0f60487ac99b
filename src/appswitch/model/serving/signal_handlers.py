"""Decides which processes a signal tracer examines before any of their calls has failed (`--restart-calls auto`).

Signals are given as bit masks, in which bit 0 is signal 1.
"""

from __future__ import annotations

import re
import signal

from appswitch.model.routing.client_kinds import is_go

#: The signals of children and timers. Unlike others, they arrive in the ordinary course of a program.
RECURRING_SIGNALS = (signal.SIGCHLD, signal.SIGALRM, signal.SIGVTALRM, signal.SIGPROF)
RECURRING = sum(1 << each - 1 for each in RECURRING_SIGNALS)
_CHILD = 1 << signal.SIGCHLD - 1
_SHELLS = re.compile(r"-?(?:a|ba|da|c|tc|fi|hu|k|mk|ya|z)?sh(?:-static|[-0-9.]*)")
_NGINX = re.compile(r"nginx(?:-debug)?")


def is_exempt(executable: str, first_argument: str, first_page: bytes) -> bool:
    """Return whether a process is not worth examining. It is still traced once one of its calls has failed.

    Shells start many children and leave the network to them. nginx blocks these signals in the only process that has
    children, and Go's handlers always have SA_RESTART.
    """
    name = executable.rpartition("/")[2]
    if name == "busybox":
        name = first_argument.rpartition("/")[2]
    return bool(_SHELLS.fullmatch(name) or _NGINX.fullmatch(name)) or is_go(first_page)


def can_wait_for_tracer(handled: int, threads: int, *, has_children: bool) -> bool:
    """Return whether a process's call can be held without the risk that a recurring signal interrupts it meanwhile.

    A handler for a timer's signal rules that out, because the kernel does not show whether the timer is running.
    """
    return handled & RECURRING == _CHILD and threads == 1 and not has_children
