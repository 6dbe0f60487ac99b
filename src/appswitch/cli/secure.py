"""What the commands for a secure cluster share."""

from __future__ import annotations

import time
from collections.abc import Mapping
from typing import Any

from appswitch.cli.ask import switch
from appswitch.cli.main import warn
from appswitch.cli.options import Values
from appswitch.cli.output import printable
from appswitch.control.errors import SwitchError
from appswitch.control.requests import ManageKeys, ManageTrust

#: Seconds for connections that are being set up the old way.
SETTLE_TIME = 1.5
UNCONFIRMED = 3


def request(values: Values, request: ManageTrust | ManageKeys) -> Any:
    """Return the result from this user's own switch. Raises SwitchError."""
    with switch(values, own=True) as connection:
        return connection.request(request)["result"]


def replace_keys(values: Values, command: str) -> None:
    """Leave the cluster with one new key. Hosts that are away get it when they return. Raises SwitchError."""

    def change(action: str, key: str | None = None) -> list[str]:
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
    """Returns the exit code."""
    for name, why in hosts.items():
        warn(printable(f"{name} has not confirmed ({why}), and {effect} until it reaches another member"))
    return UNCONFIRMED if hosts else 0
