"""Kills one of a switch's processes, and waits for its replacement."""

import os
import signal

from support.program import wait_until
from support.switch import Switch


def status(switch: Switch) -> tuple[dict[str, int], int]:
    """(the pids of the switch's processes by role, how often one was started again)."""
    found = switch.cli("status", "-o", "json")
    return {process["role"]: process["pid"] for process in found["processes"]}, found["restarts"]


def kill(switch: Switch, *roles: str, signal: signal.Signals = signal.SIGKILL) -> None:
    """A signal to processes of the switch; returns when others have their places."""
    before, restarts = status(switch)
    for role in roles:
        os.kill(before[role], signal)

    def look() -> bool:
        after, again = status(switch)
        return again == restarts + len(roles) and all(after.get(role, 0) not in (0, before[role]) for role in roles)

    wait_until(look, lambda: f"others in place of {roles}")
