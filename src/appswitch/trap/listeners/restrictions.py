"""Enforces the socket options that restrict who may connect to a listener, or warns that it cannot.

No client's handshake reaches the program's own socket, so the kernel enforces none of them. The call still succeeds,
because servers treat a failure as fatal.
"""

import ctypes
import errno
import logging
from collections.abc import Collection
from contextlib import suppress
from dataclasses import replace
from socket import SOL_SOCKET

from appswitch.linux import libc
from appswitch.linux.sockets.sockopt import LOOPBACK_INDEX, SO_ATTACH_BPF, SO_ATTACH_FILTER, SO_BINDTOIFINDEX
from appswitch.linux.sockets.view import View, view
from appswitch.model.address import is_link_local6, is_loopback, loopback_like
from appswitch.model.serving.listener_option_table import BY_KEY, RESTRICTS, keys_with
from appswitch.model.states import UP
from appswitch.trap.listeners import listener_options
from appswitch.trap.program import Failure, TrappedProgram
from appswitch.trap.sockets import Listener
from appswitch.trap.worker import Worker

log = logging.getLogger("appswitch.worker")

RESTRICTING = keys_with(RESTRICTS)
FILTERS = {(SOL_SOCKET, SO_ATTACH_FILTER), (SOL_SOCKET, SO_ATTACH_BPF)}
DEVICE_INDEX = (SOL_SOCKET, SO_BINDTOIFINDEX)


def reachable_address(native: View, address: bytes) -> bytes:
    """Return the address at which clients reach a listener that is bound to `address`, and perhaps to a device."""
    if is_loopback(address) or is_link_local6(address):  # such an address implies its device
        return address
    return loopback_like(address) if native.getsockopt(*DEVICE_INDEX) == LOOPBACK_INDEX else address


def review(
    worker: Worker, program: TrappedProgram, listener: Listener, native: View, touched: Collection[tuple[int, int]]
) -> None:
    """Warn of the restrictions of a new listener. `touched` are the options that the program has set."""
    for key in sorted(RESTRICTING.intersection(touched)):
        note_option(worker, program, listener, key)
    if _has_filter(native):
        warn(worker, program, listener, "a socket filter")
    _warn_of_device(worker, program, listener, native.getsockopt(*DEVICE_INDEX))


def note_option(worker: Worker, program: TrappedProgram, listener: Listener, key: tuple[int, int]) -> None:
    """Warn of an option of `RESTRICTING`, unless its value is 0, which admits everybody."""
    if any(listener.options.get(key, b"\1")):
        warn(worker, program, listener, BY_KEY[key].name)


def warn(worker: Worker, program: TrappedProgram, listener: Listener, restriction: str) -> None:
    """Tell the program's user, once for each kind, that a restriction is not enforced."""
    if restriction in program.unenforced_restrictions:
        return
    program.unenforced_restrictions.add(restriction)
    text = (
        f"{restriction} on port {listener.name[1]} keeps no client from connecting, because the switch makes the "
        "connections: restrict the clients with a policy instead"
    )
    log.warning("%s (program %d): %s", program.identity.label, program.number, text)
    worker.notices.send(program, text)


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
        warn(worker, program, listener, "a device")
        return
    native = view(listener.native)
    try:
        native.setsockopt(SOL_SOCKET, name, value)
    except OSError as error:
        raise Failure(error.errno or errno.ENODEV) from None
    old = listener.row
    if (bound := reachable_address(native, listener.name[0])) != old.bound:
        worker.listeners.change_row(listener, replace(old, bound=bound, version=old.version + 1))
        if old.state == UP and not old.real[0]:  # on loopback it may have needed no real port
            worker.listeners.real_ports.reopen(listener)
    index = native.getsockopt(*DEVICE_INDEX)
    show_device(listener, unix_listener, index)
    listener_options.persist(listener)
    _warn_of_device(worker, program, listener, index)


def _warn_of_device(worker: Worker, program: TrappedProgram, listener: Listener, index: int) -> None:
    if index not in (0, LOOPBACK_INDEX) and not is_link_local6(listener.name[0]):  # such an address implies its device
        warn(worker, program, listener, "a device other than lo")


def _has_filter(sock: View) -> bool:
    """Return whether a socket has a filter. SO_GET_FILTER gives a classic one's length, and EACCES for eBPF."""
    length = ctypes.create_string_buffer(4)
    try:
        libc.call("getsockopt", sock.fileno(), SOL_SOCKET, SO_ATTACH_FILTER, None, length)
    except PermissionError:
        return True
    return any(length.raw)
