"""Decides why a login of `forward --via` has ended, and when a refused one may be repeated. This module does no I/O.

A paused forwarder resumes within seconds when the user's key, its certificate, the agent's keys or `known_hosts`
change, or when a master starts. At most three logins are refused in 10 minutes. If nobody answers a password prompt for
two minutes, or the agent refuses to sign, for example because nobody has confirmed it, the next client causes a new
prompt. These logins count as refused.
"""

import re
from collections.abc import Sequence

EXIT_SSH_FAILED = 255
#: The most refused logins within `REFUSAL_WINDOW` seconds. By default, fail2ban blocks an address at five in that time.
MAX_REFUSALS = 3
REFUSAL_WINDOW = 600.0
#: Seconds after which sshd's default penalty for one refused login has expired, so that penalties never add up.
_PENALTY = 5.0
_REFUSAL = re.compile(
    rb"Permission denied \(|Too many authentication failures|Authentication failed|Host key verification failed"
    rb"|Unable to negotiate|account has expired"
)
_AGENT_REFUSAL = re.compile(rb"signing failed.*: (agent refused operation|communication with agent failed)")
_SILENCE = re.compile(rb"Timeout, server .* not responding|(client_loop|Read from remote host .*): .*(pipe|timed out)")


def is_refused(exit_code: int, errors: bytes) -> bool:
    """Return whether ssh has reached a server, and one of them has rejected the other. `errors` is ssh's output."""
    return exit_code == EXIT_SSH_FAILED and _REFUSAL.search(errors) is not None


def has_agent_refused(errors: bytes) -> bool:
    """Return whether the agent has not signed with a key that the server accepts, as when nobody confirms its use."""
    return _AGENT_REFUSAL.search(errors) is not None


def is_silent_loss(exit_code: int, errors: bytes) -> bool:
    """Return whether ssh has found its connection dead. Other connections to that host are then likely dead too."""
    return exit_code == EXIT_SSH_FAILED and _SILENCE.search(errors) is not None


def retry_time(refusals: Sequence[float], *, may_succeed: bool) -> float:
    """Return when to log in after refusals at these times. `may_succeed` means that something has changed since."""
    if not may_succeed:
        return refusals[-1] + REFUSAL_WINDOW
    if len(refusals) < MAX_REFUSALS:
        return refusals[-1] + _PENALTY
    return max(refusals[-1] + _PENALTY, refusals[-MAX_REFUSALS] + REFUSAL_WINDOW)
