"""Warns about a systemd unit's network restrictions that have no effect under the switch.

They apply to the sockets that the unit creates, but the switch creates the sockets for a program's connections.

There is no warning for a program with `--egress deny` and no published port. Units of `systemctl --user`, drop-ins of a
unit's alias, and BPF programs that other tools attach are not seen.
"""

from collections.abc import Mapping

from appswitch.linux.host.systemd_units import Settings
from appswitch.trap.options import DENY, KERNEL, ProgramOptions

_BOTH_WAYS = (
    "IPAddressDeny",
    "RestrictNetworkInterfaces",
    "BindNetworkInterface",
    "PrivateNetwork",
    "NetworkNamespacePath",
)
_OUTBOUND = (*_BOTH_WAYS, "IPEgressFilterPath")
_INBOUND = (*_BOTH_WAYS, "IPIngressFilterPath", "SocketBindDeny")
_TRUE = ("1", "yes", "y", "true", "t", "on")


def warnings(units: Mapping[str, Settings], options: ProgramOptions) -> list[str]:
    """Return a warning for each direction in which the program is open to the outside despite its units."""
    messages = []
    if options.egress != DENY and options.generator != KERNEL and (bypassed := _in_use(units, _OUTBOUND)):
        messages.append(
            f"this program's connections bypass {bypassed}, because the switch makes them: add --egress deny to block "
            "addresses outside AppSwitch, or restrict them with `appswitch policy`"
        )
    if (options.expose or options.publish or options.open) and (bypassed := _in_use(units, _INBOUND)):
        option = "--expose" if options.expose or options.publish else "--open"
        messages.append(
            f"this program's published ports bypass {bypassed}, because the switch opens them: remove {option}, or "
            "restrict their clients with `appswitch policy`"
        )
    return messages


def _in_use(units: Mapping[str, Settings], keys: tuple[str, ...]) -> str:
    """List those of the settings that the units use, as text."""
    return ", ".join(
        f"{key}= of {unit}"
        for unit, settings in units.items()
        for key in keys
        if key in settings and (key != "PrivateNetwork" or settings[key][-1].lower() in _TRUE)
    )
