"""Applies the device that a listener is bound to, which restricts who may connect.

No client's handshake reaches the program's own socket, so the kernel cannot do it. `lo` makes it a listener on
loopback. A device that the program has added carries none of the switch's clients, so such a binding is refused. Any
other is the one by which those clients appear to arrive, and gets a warning.
"""

import errno
from contextlib import suppress
from dataclasses import replace
from socket import SOL_SOCKET

from appswitch.linux.sockets.sockopt import LOOPBACK_INDEX, SO_BINDTOIFINDEX
from appswitch.linux.sockets.view import View, view
from appswitch.model.address import is_link_local6, is_loopback, loopback_like
from appswitch.model.states import UP
from appswitch.trap.listeners import listener_options
from appswitch.trap.program import Failure, TrappedProgram
from appswitch.trap.sockets import Listener, name_of
from appswitch.trap.worker import Worker

DEVICE_INDEX = (SOL_SOCKET, SO_BINDTOIFINDEX)
_REMEDY = "because the switch makes the connections: restrict the clients with a policy instead"
_OWN_DEVICE = f"a listener cannot be bound to a device that the program has added, {_REMEDY}"
_OTHER_DEVICE = f"a listener's device other than lo keeps no client from connecting, {_REMEDY}"


def reachable_address(native: View, address: bytes) -> bytes:
    """Return the address at which clients reach a listener that is bound to `address`, and perhaps to a device."""
    if is_loopback(address) or is_link_local6(address):  # such an address implies its device
        return address
    return loopback_like(address) if native.getsockopt(*DEVICE_INDEX) == LOOPBACK_INDEX else address


def check(worker: Worker, program: TrappedProgram, native: View) -> None:
    """Raise Failure if a listener is bound to a device that the program has added, and warn of any other but `lo`."""
    index = native.getsockopt(*DEVICE_INDEX)
    if index in (0, LOOPBACK_INDEX) or is_link_local6(name_of(native)[0]):  # such an address implies its device
        return
    if index in worker.own_networks.additions(program).devices:
        worker.notices.send_once(program, _OWN_DEVICE)
        raise Failure(errno.EOPNOTSUPP)
    worker.notices.send_once(program, _OTHER_DEVICE)


def show_device(listener: Listener, unix_listener: View, index: int) -> None:
    """Make getsockopt() report a listener's device. A Unix socket of the host can name only `lo`."""
    if index or DEVICE_INDEX in listener.options:
        listener.options[DEVICE_INDEX] = index.to_bytes(4, "little")
        with suppress(PermissionError):  # changing the device needs CAP_NET_RAW
            unix_listener.setsockopt(*DEVICE_INDEX, index if index == LOOPBACK_INDEX else 0)


def bind_to_device(
    worker: Worker, program: TrappedProgram, listener: Listener, unix_listener: View, name: int, value: bytes
) -> None:
    """Set SO_BINDTODEVICE or SO_BINDTOIFINDEX after listen(), and change the listener's row. Raises Failure."""
    if listener.native < 0:  # it is another worker's
        worker.notices.send_once(program, _OTHER_DEVICE)
        return
    native = view(listener.native)
    previous = native.getsockopt(*DEVICE_INDEX)
    try:
        native.setsockopt(SOL_SOCKET, name, value)
    except OSError as error:
        raise Failure(error.errno or errno.ENODEV) from None
    try:
        check(worker, program, native)
    except Failure:
        native.setsockopt(*DEVICE_INDEX, previous)
        raise
    old = listener.row
    if (bound := reachable_address(native, listener.name[0])) != old.bound:
        worker.listeners.change_row(listener, replace(old, bound=bound, version=old.version + 1))
        if old.state == UP and not old.real[0]:  # on loopback it may have needed no real port
            worker.listeners.real_ports.reopen(listener)
    show_device(listener, unix_listener, native.getsockopt(*DEVICE_INDEX))
    listener_options.persist(listener)
