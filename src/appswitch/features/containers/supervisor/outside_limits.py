"""Collects what restricts an *engine namespace* from outside the switch: rules, routes, qdiscs and links that are down.

An engine namespace is the one that an engine made for a container or pod. Each of these restrictions acts on the
engine's network, which direct connections bypass. So it is the cause of a *detour* over that network.
"""

import ipaddress
from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

from appswitch.features.containers.supervisor.firewall_watch import FirewallWatch
from appswitch.features.containers.supervisor.host_rules.chains import BridgedTraffic
from appswitch.features.containers.supervisor.host_rules.watch import HostRulesWatch
from appswitch.features.containers.supervisor.link_mirror import ALL_DEVICES, LinkMirror
from appswitch.features.containers.supervisor.link_watch import LinkWatch, Uplink
from appswitch.model.containers import detours
from appswitch.model.containers.container import Attachment, Container
from appswitch.switch.loop import SupervisorLoop
from appswitch.switch.registry import ProgramEntry


class FoundLimits(NamedTuple):
    """The main cause of a detour, or "", and the addresses whose link is down."""

    cause: str
    down_addresses: list[str]
    #: Whether the host would stop even open connections. Many firewalls accept those before any other rule.
    host_stops_open: bool


class OutsideLimits:
    """`on_change` gets the ID of an engine namespace whose limits may have changed, and should call `find`."""

    def __init__(self, loop: SupervisorLoop, state_dir: str, on_change: Callable[[int], None]) -> None:
        self._host_rules = HostRulesWatch(loop, on_change)
        self._firewalls = FirewallWatch(loop, state_dir, on_change, self._host_rules.poll)
        self._mirror = LinkMirror(loop, state_dir, on_change)
        self._links = LinkWatch(loop, on_change)

    def find(self, id_: int, members: Sequence[ProgramEntry]) -> FoundLimits:
        """Watch an engine namespace, copy to it what was changed in its programs' own, and look. Raises OSError."""
        [engine] = members[0].fds["engine"]
        programs = [entry.diags.queries for entry in members]
        # In this order, copied routes are never added to a device that is down, or saved as the engine's own.
        down_devices = self._mirror.bring_up(id_, engine, programs)
        causes = {self._firewalls.cause(id_, members[0].identity.label, engine, programs)}
        self._mirror.set_down(id_, engine, down_devices)
        uplinks = self._links.uplinks(id_, engine)
        down_addresses = sorted(address for address, uplink in uplinks.items() if not uplink.is_up)
        if ALL_DEVICES in down_devices or (uplinks and len(down_addresses) == len(uplinks)):
            causes.add(detours.LINK_DOWN)
        container = members[0].container
        assert container is not None
        bridged = _bridged(container, uplinks)
        effects = self._host_rules.effects(id_, [traffic for traffic, _ in bridged])
        is_isolated = any(uplink.is_isolated for _, uplink in bridged)  # later, and not by the engine
        if effects.on_any or is_isolated:
            causes.add(detours.HOST_RULES)
        return FoundLimits(detours.main_cause(causes), down_addresses, effects.on_open or is_isolated)

    def forget(self, id_: int) -> None:
        for watch in (self._host_rules, self._firewalls, self._mirror, self._links):
            watch.forget(id_)


def _bridged(container: Container, uplinks: Mapping[str, Uplink]) -> list[tuple[BridgedTraffic, Uplink]]:
    """Return what a container may send directly to the others of its bridges, and how. A pod's agent decides."""
    attachments: Sequence[Attachment] = () if container.in_pod else container.attachments
    return [
        (BridgedTraffic(bridge.name, bridge.ifindex, ipaddress.ip_interface((each.address, each.prefix))), uplink)
        for each in attachments
        if each.network and not each.isolated and (uplink := uplinks.get(each.address)) and (bridge := uplink.bridge)
    ]
