"""Refuses a program that would escape the restrictions of the place in which `run` was started.

The switch makes a program's connections in its own network namespace and control group. Those of the caller, such as a
VPN's namespace or a hardened systemd unit, would no longer apply. A container has its engine's network instead.
"""

import os

from appswitch.linux.host import systemd_units
from appswitch.linux.sockets.view import view
from appswitch.model.identity import Refusal
from appswitch.switch import unit_filters
from appswitch.switch.registry import ProgramEntry
from appswitch.switch.supervisor.control import ControlClient
from appswitch.trap.inspection.namespaces import is_in_switch_namespace


def check_namespace(client: ControlClient) -> None:
    """Raise Refusal unless the client has the switch's network. An accepted Unix socket is in its client's."""
    if not is_in_switch_namespace(view(client.sock.fileno())):
        raise Refusal(
            "a program needs the switch's network namespace, and this process is in another, whose restrictions it "
            "would escape (as under `ip netns exec`, `unshare -n` or a unit's PrivateNetwork=): start it where the "
            "switch runs, with --egress deny if it must not reach the outside, or give this namespace a switch of its "
            "own with another --run-dir"
        )


def check_units(entry: ProgramEntry) -> list[str]:
    """Raise Refusal if the program would bypass its systemd units. For a container, return that as warnings."""
    units = systemd_units.of_process(entry.pid)
    if not unit_filters.bypasses(units, entry.options):
        return []
    shared = systemd_units.of_process(os.getpid())  # their restrictions apply to the switch's sockets too
    bypasses = unit_filters.bypasses({name: units[name] for name in units if name not in shared}, entry.options)
    if bypasses and entry.container is None:
        raise Refusal("; also, ".join(bypasses))
    return bypasses
