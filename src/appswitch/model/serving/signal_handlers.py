"""Decides which processes a signal tracer examines before any of their calls has failed (`--restart-calls auto`).

Signals are given as bit masks, in which bit 0 is signal 1.

The signals of interest are SIGCHLD, SIGALRM, SIGVTALRM and SIGPROF. A process is traced while it handles one without
SA_RESTART, and so are its forks at first. One whose handlers have SA_RESTART is released, so a call can fail if it
removes that flag later. If it has installed a seccomp filter of its own, it is traced for as long as it has a handler.
"""

import re
import signal
from collections.abc import Sequence

#: The signals of children and timers. Unlike others, they arrive in the ordinary course of a program.
RECURRING_SIGNALS = (signal.SIGCHLD, signal.SIGALRM, signal.SIGVTALRM, signal.SIGPROF)
RECURRING = sum(1 << each - 1 for each in RECURRING_SIGNALS)
BUSYBOX = "busybox"
_SHELLS = re.compile(r"-?(?:a|ba|da|c|tc|fi|hu|k|mk|ya|z)?sh(?:-static|[-0-9.]*)")
_SERVERS = re.compile(r"nginx(?:-debug)?|postgres")
#: Seconds until the first review of a traced process. Each further interval is twice as long, so many times.
_FIRST_INTERVAL, _MAX_DOUBLINGS = 0.25, 4
#: The review, after about four seconds, at which a fork is probed once more.
_SECOND_PROBE = 4
#: The share of a timeout by which the tracer's own stop may prolong it, and the bounds of that in seconds.
_TOLERATED_SHARE, _MIN_TOLERANCE, _MAX_TOLERANCE = 0.04, 0.02, 1.0


def is_exempt(name: str) -> bool:
    """Return whether the command with this name is not worth examining. It is still traced once a call has failed.

    Shells start many children and leave the network to them. nginx blocks these signals in the only process that has
    children. PostgreSQL's handlers have SA_RESTART, except that up to version 15 its first process blocks the signals
    instead, whenever it is not in select().
    """
    return bool(_SHELLS.fullmatch(name) or _SERVERS.fullmatch(name))


def review_interval(reviews: int) -> float:
    """Return the seconds until the next look at the handlers of a traced process that has had so many."""
    return _FIRST_INTERVAL * (1 << min(reviews, _MAX_DOUBLINGS))


def is_probe_due(signals: int, probed: int | None, reviews: int, is_fork: bool) -> bool:
    """Return whether a review should stop a process to learn the flags of its handlers for these signals.

    `probed` has the signals that it handled when it was last asked, or is None. A change of the flags alone does not
    show, so a fork is asked again when it has had time to start up.
    """
    return signals != probed or (is_fork and reviews == _SECOND_PROBE)


def tolerated_delay(timeout: float) -> float:
    """Return the seconds by which the examination or release of a process may prolong a timeout of one of its calls."""
    return min(max(_TOLERATED_SHARE * timeout, _MIN_TOLERANCE), _MAX_TOLERANCE)


def reason_for_tracing(signals: int, *, has_own_filter: bool) -> str:
    """Return why a selective tracer has a process that handles these of the recurring signals."""
    names = [each.name for each in RECURRING_SIGNALS if signals >> each - 1 & 1]
    if not names:
        return "it had a handler, or inherited one, and has not been released yet"
    listed = f"{', '.join(names[:-1])} and {names[-1]}" if len(names) > 1 else names[0]
    if has_own_filter:
        return f"it handles {listed}, and its own seccomp filter prevents a check for SA_RESTART"
    return f"it handles {listed}, and is not known to use SA_RESTART"


def busybox_applet(arguments: Sequence[str]) -> str:
    """Return the name of the command that BusyBox runs for these arguments."""
    names = (argument.rpartition("/")[2] for argument in arguments[:2])
    return next((name for name in names if name != BUSYBOX), BUSYBOX)
