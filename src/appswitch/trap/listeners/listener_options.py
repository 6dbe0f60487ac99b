"""Makes a listener's socket options available to other workers, and to the worker that replaces this one.

The program listens on a Unix socket. Its options are stored in a file for the next worker. The common ones are also
set on the TCP socket that it originally bound (`native`), which the supervisor holds. They are read back from that if
there is no file, as when the listener has come from another run directory.

Two options are also published, because the client's worker acts on them. SO_RCVBUF sets the receive window in its
handshake (`transports.acceptors`), and TCP_DEFER_ACCEPT makes it retain the connection (`deferred`). Each is stored as
the target of a symbolic link below the run directory, which is the current directory.
"""

import os
import socket
import struct
from contextlib import suppress
from socket import IPPROTO_IP, IPPROTO_IPV6, IPPROTO_TCP, SOL_SOCKET
from typing import Any

import msgpack

from appswitch.linux.sockets import sockopt
from appswitch.linux.sockets.sockopt import SO_BUF_LOCK, SO_OOBINLINE, SO_RCVBUF, SO_RCVLOWAT, SO_REUSEADDR, SO_SNDBUF
from appswitch.linux.sockets.view import View, view
from appswitch.model.service import Service
from appswitch.model.serving.listener_option_table import BY_KEY, PASSED, UNTRAPPED, keys_with
from appswitch.table.codec import encode_service, read_service
from appswitch.table.connections.ends import Options
from appswitch.trap.program import read_options
from appswitch.trap.sockets import SUPPORTED_BY_UNIX, Listener, apply_options, name_of

#: The number of fields in a listener's file. One with another number is ignored.
_STATE_FIELDS = 7


def _one_tick() -> bytes:
    with socket.socket(socket.AF_UNIX) as sock:
        sock.setsockopt(SOL_SOCKET, socket.SO_RCVTIMEO, struct.pack("qq", 0, 1))
        return sock.getsockopt(SOL_SOCKET, socket.SO_RCVTIMEO, 16)


#: An SO_RCVTIMEO of one tick, set on every listener that has no timeout of its own. If another process empties the
#: queue between the worker's poll() and accept(), the worker blocks no longer than that.
MIN_TIMEOUT = _one_tick()
#: The options of a listener that accepted sockets do not get.
NOT_PASSED = frozenset(BY_KEY) - keys_with(PASSED)
#: The options at SOL_SOCKET that are set without a trap, each with its size in bytes. All zeros is their default.
UNTRAPPED_SIZES = tuple((name, 4 if name == socket.SO_KEEPALIVE else 16) for _, name in sorted(keys_with(UNTRAPPED)))
#: The options that are read from every new listener, in the same form.
_INHERITED = ((socket.SO_LINGER, 8), *UNTRAPPED_SIZES)
#: The kernel does not report which options were set, so these are compared with those of a new socket.
_COMPARED = {
    *((SOL_SOCKET, name) for name in (SO_REUSEADDR, socket.SO_REUSEPORT, SO_OOBINLINE, SO_RCVLOWAT)),
    *((IPPROTO_IP, name) for name in (socket.IP_TOS, socket.IP_TTL)),
    *((IPPROTO_IPV6, name) for name in (socket.IPV6_TCLASS, socket.IPV6_UNICAST_HOPS)),
    *((IPPROTO_TCP, name) for name in (socket.TCP_NODELAY, socket.TCP_MAXSEG, socket.TCP_CORK, socket.TCP_CONGESTION)),
    *((IPPROTO_TCP, name) for name in (socket.TCP_KEEPIDLE, socket.TCP_KEEPINTVL, socket.TCP_KEEPCNT)),
    *((IPPROTO_TCP, name) for name in (socket.TCP_DEFER_ACCEPT, socket.TCP_USER_TIMEOUT, socket.TCP_FASTOPEN)),
    (IPPROTO_TCP, sockopt.TCP_NOTSENT_LOWAT),
}
RECEIVE_BUFFER = (SOL_SOCKET, SO_RCVBUF)
DEFER_ACCEPT = (IPPROTO_TCP, socket.TCP_DEFER_ACCEPT)
#: The published options, with the names of their links, as in native/core/transports/cached_checks.c.
PUBLISHED = {RECEIVE_BUFFER: "window", DEFER_ACCEPT: "defer"}
#: The buffer options, each with its bit in SO_BUF_LOCK.
BUFFER_LOCKS = {(SOL_SOCKET, SO_SNDBUF): 1, RECEIVE_BUFFER: 2}


def take_inherited(sock: View, options: Options) -> list[tuple[int, int, bytes]]:
    """Return the non-default options that accepted sockets inherit from this listener (tcp(7)).

    Those of `options` that a Unix socket supports are moved to the result.
    """
    values = ((SOL_SOCKET, name, sock.getsockopt(SOL_SOCKET, name, size)) for name, size in _INHERITED)
    inherited = [(level, name, value) for level, name, value in values if any(value)]
    return inherited + [(*key, options.pop(key)) for key in SUPPORTED_BY_UNIX.intersection(options)]


def set_inherited(listener: Listener, level: int, name: int, value: bytes) -> None:
    """Give this value to the sockets that are accepted from now on. The caller must `persist` it."""
    listener.inherited = [
        *(option for option in listener.inherited if option[:2] != (level, name)),
        (level, name, value),
    ]


def read_untrapped(unix_listener: View) -> bytes:
    return b"".join([unix_listener.getsockopt(SOL_SOCKET, name, size) for name, size in UNTRAPPED_SIZES])


def notice_untrapped(listener: Listener, fd: int) -> None:
    """Note the options that the program has set without a trap on its Unix listener, of which `fd` is a copy."""
    try:
        values = read_untrapped(view(fd))
    except OSError:  # no descriptor is free for the view, so the next accept() tries again
        return
    if values == listener.untrapped:
        return
    listener.untrapped, before = values, listener.inherited
    for name, size in UNTRAPPED_SIZES:
        value, values = values[:size], values[size:]
        if (name, value) == (socket.SO_RCVTIMEO, MIN_TIMEOUT):
            value = bytes(size)
        current = next((option[2] for option in before if option[:2] == (SOL_SOCKET, name)), bytes(size))
        if value != current:
            set_inherited(listener, SOL_SOCKET, name, value)
    if listener.inherited is not before:
        persist(listener)


def save(listener: Listener, key: tuple[int, int], value: bytes) -> None:
    """Save an option that the program has set successfully after listen()."""
    if listener.native >= 0 and (key in _COMPARED or key in BUFFER_LOCKS):
        apply_options(view(listener.native), {key: value})
    persist(listener)


def persist(listener: Listener) -> None:
    """Write what the next worker cannot learn from the listener's sockets. Another worker's listener is skipped."""
    if listener.native < 0:
        return
    options, path = list(listener.options.items()), _state_path(listener.cookie)
    state = [encode_service(listener.row), options, listener.inherited, listener.holder, listener.replaced_cookie]
    state += [listener.has_chosen_port, None if listener.name[0] == listener.row.bound else listener.name[0]]
    try:
        with open(f"{path}.new", "wb") as file:
            file.write(msgpack.packb(state))
        os.rename(f"{path}.new", path)
    except OSError:  # the disk is full
        forget(listener.cookie)


def forget(cookie: int) -> None:
    """Remove the file of the listener with this SO_COOKIE."""
    for path in (_state_path(cookie), f"{_state_path(cookie)}.new"):
        with suppress(OSError):
            os.unlink(path)


def last_row(cookie: int) -> Service | None:
    """Return the row that a listener had in the service table, even if it has been shut down since."""
    return read_service(state[0]) if (state := _read_state(cookie)) else None


def _read_state(cookie: int) -> tuple[Any, ...]:
    with suppress(OSError), open(_state_path(cookie), "rb") as file:
        return tuple(msgpack.unpackb(file.read(), use_list=False))
    return ()


def _state_path(cookie: int) -> str:
    return f"state/listener-{cookie}"


def recover(listener: Listener) -> None:
    """Restore the options of a listener that an earlier worker created."""
    if listener.native < 0:
        return
    if len(state := _read_state(listener.cookie)) == _STATE_FIELDS:
        _, items, inherited, holder, listener.replaced_cookie, listener.has_chosen_port, address = state
        listener.name = address or listener.name[0], listener.name[1]
        listener.holder = listener.holder if listener.holder[0] else holder
        options, listener.inherited = dict(items), list(inherited)
    else:
        native = view(listener.native)
        options = _changed_options(native, listener.family)
        listener.inherited = take_inherited(native, options)
        if native.getsockopt(SOL_SOCKET, sockopt.SO_BINDTOIFINDEX):  # with `lo`, the row has the loopback address
            listener.name = name_of(native)[0], listener.name[1]
    listener.options = options | listener.options  # a successor may have set some before the listener became its own
    publish(listener)


def _changed_options(native: View, family: int) -> Options:
    """Return the common options in which a socket differs from a new one."""
    with socket.socket(family) as new:
        defaults = read_options(new, _COMPARED)
    options = {key: value for key, value in read_options(native, _COMPARED).items() if value != defaults.get(key)}
    locks = native.getsockopt(SOL_SOCKET, SO_BUF_LOCK)
    options |= read_options(native, (key for key, bit in BUFFER_LOCKS.items() if locks & bit))
    return options


def defer_seconds(options: Options) -> int:
    return int.from_bytes(options.get(DEFER_ACCEPT, b""), "little")


def publish(listener: Listener) -> None:
    """Make a listener's options of `PUBLISHED` known to all workers, including this one."""
    listener.defer_seconds = defer_seconds(listener.options)
    for key in PUBLISHED.keys() & listener.options.keys():
        _unlink(listener.cookie, key)
        if any(listener.options[key]):
            with suppress(OSError):  # the disk is full, so its connections may be slow, or be queued early
                os.symlink(listener.options[key].hex(), _link_path(listener.cookie, key))


def withdraw(cookie: int) -> None:
    """Undo `publish` for the listener with this SO_COOKIE."""
    for key in PUBLISHED:
        _unlink(cookie, key)


def read_window(cookie: int) -> bytes | None:
    return _read_link(cookie, RECEIVE_BUFFER)


def read_defer_seconds(cookie: int) -> int:
    return int.from_bytes(_read_link(cookie, DEFER_ACCEPT) or b"", "little")


def _unlink(cookie: int, key: tuple[int, int]) -> None:
    with suppress(OSError):
        os.unlink(_link_path(cookie, key))


def _read_link(cookie: int, key: tuple[int, int]) -> bytes | None:
    try:
        return bytes.fromhex(os.readlink(_link_path(cookie, key)))
    except OSError:
        return None


def _link_path(cookie: int, key: tuple[int, int]) -> str:
    return f"state/{PUBLISHED[key]}-{cookie}"
