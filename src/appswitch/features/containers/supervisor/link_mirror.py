"""Sets a device of an *engine namespace* down while somebody has set down its imitation in a program's namespace.

`nsenter -t PID -n` enters the program's namespace, but its TCP runs in the one that the engine made. When the device
is set up again, both sides get back the routes and addresses that the switch and the engine had given them. Each
namespace is identified by its cookie, and reached through a socket in it.
"""

import json
import select
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from appswitch.features.containers.runtime import network
from appswitch.launch.namespace_setup import DEVICE
from appswitch.linux.isolation import other_namespace
from appswitch.linux.network import ethernet, links, netlink, traffic_rules
from appswitch.linux.network.netlink import RT_TABLE_MAIN, Message
from appswitch.switch.loop import SupervisorLoop

#: Stands for all devices of the engine, if the program has a single one that imitates none of them.
ALL_DEVICES = "*"


class _SavedSettings:
    """The requests that restore each device, by its index. They are also in a file, for the next supervisor."""

    def __init__(self, state_dir: str, cookie: int) -> None:
        self._path = Path(state_dir, f"links-{cookie}")
        self.devices: dict[int, list[Message]] = {}
        with suppress(OSError, ValueError):
            for index, messages in json.loads(self._path.read_bytes()):
                self.devices[index] = [(kind, flags, bytes.fromhex(body)) for kind, flags, body in messages]

    def replace(self, devices: dict[int, list[Message]]) -> None:
        if devices == self.devices:
            return
        self.devices = devices
        document = [[index, [[*each[:2], each[2].hex()] for each in messages]] for index, messages in devices.items()]
        with suppress(OSError):  # the disk is full
            if devices:
                self._path.write_bytes(json.dumps(document).encode())
            else:
                self._path.unlink()


@dataclass(eq=False)
class _ProgramLinks:
    """The devices of a program's namespace. `sock` receives their notifications."""

    sock: int
    saved: _SavedSettings
    #: The devices that have been down since their settings were last restored.
    emptied: set[int] = field(default_factory=set)

    def read_notifications(self) -> None:
        changes = links.changes(self.sock)
        self.emptied.update(self.saved.devices if changes is None else (index for index, up in changes if not up))

    def update(self) -> set[str]:
        """Restore the devices that are up again, and return the labels of those that are down. Raises OSError."""
        with other_namespace.of_socket(self.sock):
            devices = links.all_devices()
            current = {each.ifindex: links.settings(each.ifindex, _is_switchs) for each in devices if each.is_up}
            self.read_notifications()  # last, so that `current` is never taken from a device that was down meanwhile
            self.emptied.update(each.ifindex for each in devices if not each.is_up)
            indexes = {each.ifindex for each in devices}
            known = {index: messages for index, messages in self.saved.devices.items() if index in indexes}
            self.saved.replace(known | {index: each for index, each in current.items() if index not in self.emptied})
            devices = links.all_devices() if self.emptied else devices
            self.emptied &= {each.ifindex for each in devices}
            for index in [each.ifindex for each in devices if each.is_up and each.ifindex in self.emptied]:
                if messages := self.saved.devices.get(index):
                    links.restore([*messages, netlink.no_multicast_message(index)])
                self.emptied.remove(index)
            if not self.emptied:
                return set()
            down = [each for each in ethernet.interfaces() if each.ifindex in self.emptied]
        # A device that has no address and has never been up imitates nothing.
        used = (each for each in down if each.addresses or each.ifindex in self.saved.devices)
        return {label for each in used for label in ({ALL_DEVICES} if each.name == DEVICE else _labels(each))}


class LinkMirror:
    """`on_change` gets the ID of an engine namespace in whose programs a device has changed."""

    def __init__(self, loop: SupervisorLoop, state_dir: str, on_change: Callable[[int], None]) -> None:
        self._loop = loop
        self._state_dir = state_dir
        self._on_change = on_change
        self._programs: dict[int, dict[int, _ProgramLinks]] = {}
        #: For each engine namespace, the devices that the switch has set down.
        self._kept_down: dict[int, _SavedSettings] = {}

    def bring_up(self, id_: int, engine_namespace: int, programs: Iterable[int]) -> set[str]:
        """Restore the devices that are up again, and return the labels of those that are down. Raises OSError."""
        watched = self._programs.setdefault(id_, {})
        current = {network.engine_namespace_of(fd): fd for fd in programs}
        self._close(watched, watched.keys() - current.keys())
        for cookie in current.keys() - watched.keys():
            watched[cookie] = self._watch(id_, cookie, current[cookie])
        down = {name for each in watched.values() for name in each.update()}
        if id_ not in self._kept_down:
            self._kept_down[id_] = _SavedSettings(self._state_dir, id_)
        saved = self._kept_down[id_]
        if saved.devices:
            with other_namespace.of_socket(engine_namespace):
                staying = _matching(down)
                for index in saved.devices.keys() - staying:
                    links.restore([netlink.link_message(index, up=True), *saved.devices[index]])
            saved.replace({index: messages for index, messages in saved.devices.items() if index in staying})
        return down

    def set_down(self, id_: int, engine_namespace: int, labels: set[str]) -> None:
        """Set down the engine's devices with the labels that `bring_up` has returned. Raises OSError."""
        if not labels:
            return
        saved = self._kept_down[id_]
        with other_namespace.of_socket(engine_namespace):
            matching = _matching(labels)
            for device in links.all_devices():
                if device.is_up and device.ifindex in matching:
                    saved.replace({device.ifindex: links.settings(device.ifindex)} | saved.devices)
                    links.set_down(device)

    def forget(self, id_: int) -> None:
        """Stop watching. The file of devices that are kept down stays, because a pod's next container needs it."""
        watched = self._programs.pop(id_, {})
        self._close(watched, set(watched))
        self._kept_down.pop(id_, None)

    def _watch(self, id_: int, cookie: int, fd: int) -> _ProgramLinks:
        with other_namespace.of_socket(fd):
            program = _ProgramLinks(links.watch().detach(), _SavedSettings(self._state_dir, cookie))
        self._loop.watch(program.sock, select.EPOLLIN, partial(self._on_notification, id_, program))
        return program

    def _close(self, watched: dict[int, _ProgramLinks], cookies: set[int]) -> None:
        for cookie in cookies:
            program = watched.pop(cookie)
            program.saved.replace({})
            self._loop.close_later([program.sock])

    def _on_notification(self, id_: int, program: _ProgramLinks, _events: int) -> None:
        program.read_notifications()
        self._on_change(id_)


def _labels(device: ethernet.Interface) -> set[str]:
    """Return a device's name and addresses. After a network was reconnected, its imitation may have another name."""
    return {device.name, *(address for address, _ in device.addresses)}


def _matching(labels: set[str]) -> set[int]:
    """Return the indexes of the current namespace's devices that have one of these labels. Raises OSError."""
    return {each.ifindex for each in ethernet.interfaces() if labels & {ALL_DEVICES, *_labels(each)}}


def _is_switchs(header: tuple[int, ...], fields: dict[int, bytes]) -> bool:
    return header[4] != RT_TABLE_MAIN or traffic_rules.is_switchs(header, fields)
