"""Warns a program that has added a network device, as a VPN does, that its TCP connections do not use it.

The worker makes a connection to the outside in another namespace, where the program's routes do not apply. Only root's
programs and containers can add a device, so only their namespaces are watched. The kernel reports each change, so no
connect has to look for one. A program is warned once by each worker that serves it.
"""

import logging
import socket
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from appswitch.launch.namespace_setup import DEVICE
from appswitch.linux.isolation import other_namespace
from appswitch.linux.network import links
from appswitch.model.address import is_loopback, unpack
from appswitch.trap.decisions import Decisions
from appswitch.trap.events import Events
from appswitch.trap.notices import Notices
from appswitch.trap.options import KERNEL
from appswitch.trap.program import TrappedProgram

log = logging.getLogger("appswitch.worker")

#: The devices that the switch creates. `relay/offload/hub.py` adds the last one to a running program.
_OWN_NAMES = ("lo", DEVICE, "as1")
#: The kinds of the devices that imitate those of a container's engine (`launch/engine_devices.py`).
_IMITATION_KINDS = ("veth", "macvlan")


class _Watch(NamedTuple):
    """A socket of `links.watch` in a program's namespace, and the function that stops reading it."""

    sock: socket.socket
    stop: Callable[[], object]


def is_added(device: links.DeviceState, *, is_container: bool) -> bool:
    """Return whether a device is the program's own, and is up. Tunnel modules put idle devices into each namespace."""
    return device.is_up and device.name not in _OWN_NAMES and not (is_container and device.kind in _IMITATION_KINDS)


class AddedDevices:
    """Follows the devices of one worker's programs, until each has got its warning."""

    def __init__(self, events: Events, decisions: Decisions, notices: Notices) -> None:
        self._events = events
        self._decisions = decisions
        self._notices = notices
        self._watches: dict[int, _Watch] = {}
        #: By the number of each watched program, the names of the devices that it has added, by their indexes.
        self._added: dict[int, dict[int, str]] = {}

    def attach(self, program: TrappedProgram, *, has_run: bool) -> None:
        """Start watching a program that can add devices. If it `has_run` under another worker, it may have some."""
        if program.identity.uid != 0 or program.options.generator == KERNEL:  # that one uses the host's devices
            return
        try:
            with other_namespace.of_socket(program.diag.fileno()):
                sock = links.watch()
        except OSError as error:
            log.debug("%s will get no warning if it adds a network device: %s", program.identity.label, error)
            return
        self._added[program.number] = {}
        read = self._events.owned_by(program.number, partial(self._read, program, sock))
        self._watches[program.number] = _Watch(sock, self._events.on_readable(sock.fileno(), read))
        if has_run or program.container is not None:  # an exec joins its container's namespace
            links.report_all(sock)

    def detach(self, program: TrappedProgram) -> None:
        self._added.pop(program.number, None)
        if (watch := self._watches.pop(program.number, None)) is not None:
            watch.stop()
            watch.sock.close()

    def is_warning_due(self, program: TrappedProgram) -> bool:
        """Return whether the program's next connect to the outside must reach `on_outside_connect`."""
        return bool(self._added.get(program.number))

    def on_outside_connect(self, program: TrappedProgram, address: bytes) -> None:
        """Give the warning, if it is due."""
        if not self.is_warning_due(program) or is_loopback(address):
            return
        device = next(iter(self._added[program.number].values()))
        self.detach(program)
        remedy = "on the host" if program.container is None else "and its clients under runc, or the VPN on the host"
        text = (
            f"warning: this program has added the network device {device!r}, but its TCP connections, such as this one "
            f"to {unpack(address)}, ignore its own devices and routes, and so bypass a VPN: run the VPN {remedy}"
        )
        log.warning("%s: %s", program.identity.label, text.removeprefix("warning: "))
        self._notices.send(program, text)

    def _read(self, program: TrappedProgram, sock: socket.socket) -> None:
        added = self._added[program.number]
        if (devices := links.reported_states(sock.fileno())) is None:
            added.clear()
            links.report_all(sock)
            return
        for device in devices:
            if is_added(device, is_container=program.container is not None):
                added[device.ifindex] = device.name
            else:
                added.pop(device.ifindex, None)
        if added:
            self._decisions.forget_plans(program)  # the C core would repeat its connects without Python
