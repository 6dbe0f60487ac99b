"""Sends signals to programs, which may have AppArmor profiles of their own, and explains a denial."""

import errno
import signal
import threading
from collections.abc import Callable

from appswitch.linux.isolation import apparmor_label

_DENIED = " was denied"


class SignalDenied(Exception):
    """A process may not be signalled. The message names the signal, the process, the cause and the remedy."""

    def __init__(self, pid: int, number: int, error_number: int | None) -> None:
        super().__init__(explain(pid, number, error_number, apparmor_label.enforced_profile(pid)))


def explain(pid: int, number: int, error_number: int | None, profile: str) -> str:
    """Return the message for a denied signal. `profile` is the AppArmor profile that confines the process, if any."""
    name = next((known.name for known in signal.Signals if known == number), f"signal {number}")
    denied = f"{name} to process {pid}{_DENIED}"
    if error_number != errno.EACCES:
        return f"{denied}, because it is another user's or outside this sandbox: end it with `sudo kill {pid}`"
    if profile:
        return f"{denied} by AppArmor: add `signal (receive) peer=unconfined,` to its profile {profile}"
    return f"{denied} by a security module: look for the rule in the audit log, or in `journalctl -k`"


def is_denial(text: str) -> bool:
    """Return whether a text is a message of `explain`, which may have come from another host."""
    return _DENIED in text


def send(deliver: Callable[[int], None], pid: int, number: int) -> None:
    """Call `deliver`, which sends the signal `number` to the process `pid`. Raises SignalDenied, or another OSError."""
    try:
        if apparmor_label.has_own_profile():
            _deliver_unconfined(deliver, number)
        else:
            deliver(number)
    except PermissionError as error:
        raise SignalDenied(pid, number, error.errno) from None


def _deliver_unconfined(deliver: Callable[[int], None], number: int) -> None:
    """Send the signal from a thread that leaves AppSwitch's profile. The caller needs that to start more programs."""
    errors: list[OSError] = []

    def leave_and_deliver() -> None:
        apparmor_label.leave_own_profile()
        try:
            deliver(number)
        except OSError as error:
            errors.append(error)

    thread = threading.Thread(target=leave_and_deliver)
    try:
        thread.start()
    except RuntimeError:  # the limit on processes is reached, and most programs accept the signal anyway
        deliver(number)
        return
    thread.join()
    if errors:
        raise errors[0]
