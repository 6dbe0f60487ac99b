"""Finds a systemd unit's network restrictions that would have no effect under the switch.

They apply to the sockets that the unit creates, but the switch creates the sockets for a program's connections.

A program with `--egress deny` and no published port bypasses none. Units of `systemctl --user`, drop-ins of a unit's
alias, and BPF programs that other tools attach are not seen. A unit's own network namespace needs no reading of files.
"""

from collections.abc import Mapping

from appswitch.linux.host.systemd_units import Settings
from appswitch.trap.options import DENY, KERNEL, ProgramOptions

_ADDRESS_FILTER = "IPAddressDeny"
_BOTH_WAYS = (_ADDRESS_FILTER, "RestrictNetworkInterfaces", "BindNetworkInterface")
_OUTBOUND = (*_BOTH_WAYS, "IPEgressFilterPath")
_INBOUND = (*_BOTH_WAYS, "IPIngressFilterPath", "SocketBindDeny")


def bypasses(units: Mapping[str, Settings], options: ProgramOptions) -> list[str]:
    """Return a message for each direction in which the program would be open to the outside despite its units."""
    messages = []
    if options.egress != DENY and options.generator != KERNEL and (bypassed := _in_use(units, _OUTBOUND)):
        messages.append(
            f"this program's connections would bypass {bypassed}, because the switch makes them: add --egress deny to "
            "block addresses outside AppSwitch, or replace that setting with --egress-allow or `appswitch policy`"
        )
    publishing = {"--expose": options.expose or options.publish, "--open": options.open, "--forward": options.forward}
    if (option := next(filter(publishing.get, publishing), None)) and (bypassed := _in_use(units, _INBOUND)):
        messages.append(
            f"this program's published ports would bypass {bypassed}, because the switch opens them: remove {option}, "
            "or replace that setting with `appswitch policy`"
        )
    return messages


def _in_use(units: Mapping[str, Settings], keys: tuple[str, ...]) -> str:
    """List those of the settings that the units use, as text."""
    allows_any = any("any" in value.split() for each in units.values() for value in each.get("IPAddressAllow", ()))
    return ", ".join(
        f"{key}= of {unit}"
        for unit, settings in units.items()
        for key in keys
        if key in settings and not (key == _ADDRESS_FILTER and allows_any)
    )
