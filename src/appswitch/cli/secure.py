"""Helpers for `trust`, `token` and `members`, the commands that manage a secure cluster (certificates and a tunnel)."""

from __future__ import annotations

import time
from collections.abc import Mapping
from typing import Any

from appswitch.cli.ask import connect_switch
from appswitch.cli.main import warn
from appswitch.cli.options import Values
from appswitch.cli.output import printable
from appswitch.control.errors import SwitchError
from appswitch.control.requests import ManageKeys, ManageTrust

#: Seconds to let handshakes finish that began before a change of key or address.
SETTLE_TIME = 1.5
EXIT_UNCONFIRMED = 3


def request(values: Values, request: ManageTrust | ManageKeys) -> Any:
    """Send a request to this user's own switch, and return the result. Raises SwitchError."""
    with connect_switch(values, own=True) as connection:
        return connection.request(request)["result"]


def replace_keys(values: Values, command: str) -> None:
    """Replace all cluster keys with one new key. Hosts that are down get it when they return.

    Raises SwitchError if a step fails. Its message asks the user to repeat `command`.
    """

    def change(action: str, key: str | None = None) -> list[str]:
        """Apply a key action, and return the names of the cluster's keys, the primary first."""
        return [row["key"] for row in request(values, ManageKeys(action=action, key=key, force=True))]

    try:
        primary, *others = change("list")
        for key in others:
            change("remove", key)
        for key in [key for key in change("add") if key != primary][:1]:
            change("use", key)
        time.sleep(SETTLE_TIME)
        change("remove", primary)
    except SwitchError as error:
        raise SwitchError(f"the cluster's key was not replaced ({error}): repeat `{command}`") from None


def report_unconfirmed(hosts: Mapping[str, str], effect: str) -> int:
    """Warn of each host that has not confirmed a change, and return the exit code. `hosts` maps names to reasons."""
    for name, reason in hosts.items():
        warn(printable(f"{name} has not confirmed ({reason}), and {effect} until it reaches another member"))
    return EXIT_UNCONFIRMED if hosts else 0
