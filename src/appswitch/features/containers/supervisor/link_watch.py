"""Finds out how the addresses of an *engine namespace* are connected to the host, and notices when that changes.

An engine namespace is the one that an engine made for a container or pod. Its device is usually one end of a veth pair,
whose other end is a port of a bridge in the host's namespace, which is the switch's.
"""

import select
from collections.abc import Callable
from typing import NamedTuple

from appswitch.linux.isolation import other_namespace
from appswitch.linux.network import addresses, links
from appswitch.linux.network.links import DeviceState
from appswitch.switch.loop import SupervisorLoop


class Uplink(NamedTuple):
    """The way from one address to the host. `port` is the index of the veth peer, or 0."""

    is_up: bool
    port: int = 0
    bridge: DeviceState | None = None
    #: Whether the bridge has ever forwarded for the port. A new port is disabled for a moment, which is normal.
    has_forwarded: bool = False
    is_isolated: bool = False


class LinkWatch:
    """`on_change` gets the ID of an engine namespace whose port or bridge has changed, and should call `uplinks`."""

    def __init__(self, loop: SupervisorLoop, on_change: Callable[[int], None]) -> None:
        self._loop = loop
        self._on_change = on_change
        self._notifications = -1
        self._uplinks: dict[int, dict[str, Uplink]] = {}

    def uplinks(self, id_: int, engine_namespace: int) -> dict[str, Uplink]:
        """Watch an engine namespace's ports, and return the uplink of each of its addresses. Raises OSError."""
        if self._notifications < 0:
            self._notifications = links.watch().detach()
            self._loop.watch(self._notifications, select.EPOLLIN, self._on_notification)
        with other_namespace.of_socket(engine_namespace):
            devices, assigned = links.all_devices(), addresses.assigned(tentative=True)
        before = {each.port: each for each in self._uplinks.get(id_, {}).values()}
        by_name = {device.name: _uplink(device, before) for device in devices}
        usable = (each for each in assigned if each.interface in by_name and not each.link_local)
        self._uplinks[id_] = {each.address: by_name[each.interface] for each in usable}
        return self._uplinks[id_]

    def forget(self, id_: int) -> None:
        self._uplinks.pop(id_, None)
        if not self._uplinks and self._notifications >= 0:
            self._loop.close_later([self._notifications])
            self._notifications = -1

    def _on_notification(self, _events: int) -> None:
        changes = links.changes(self._notifications)
        for id_, uplinks in list(self._uplinks.items()):
            if changes is None or any(_is_affected(each, *change) for each in uplinks.values() for change in changes):
                self._on_change(id_)


def _uplink(device: DeviceState, before: dict[int, Uplink]) -> Uplink:
    """Follow a device to the host. `before` has the last uplink of each port."""
    is_up = device.is_up and device.has_carrier
    port = links.device_at(device.peer) if device.kind == "veth" else None
    if port is None or port.kind != "veth" or port.peer != device.ifindex:  # the peer is in another namespace
        return Uplink(is_up)
    master = links.device_at(port.master)
    last = before.get(port.ifindex, Uplink(is_up))
    if master is not None and master.kind == "bridge":
        is_disabled = last.has_forwarded and not port.is_forwarding
        has_forwarded = last.has_forwarded or port.is_forwarding
        return Uplink(is_up and master.is_up and not is_disabled, port.ifindex, master, has_forwarded, port.is_isolated)
    former = last.bridge if master is None else None
    return Uplink(is_up and former is None, port.ifindex, former)


def _is_affected(uplink: Uplink, index: int, is_up: bool) -> bool:
    """Return whether a notification about a device matters. A bridge also sends one whenever it gets another port."""
    bridge = uplink.bridge
    return index == uplink.port or (bridge is not None and index == bridge.ifindex and is_up != bridge.is_up)
