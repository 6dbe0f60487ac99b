"""Learns from logind that the machine is about to suspend or hibernate, and delays that until the caller is ready.

This is logind's delay lock (org.freedesktop.login1(5)). Nothing here blocks, and without a bus nothing is loaded.
"""

import itertools
import logging
import os
import socket
from collections.abc import Callable

lazy from jeepney import (
    DBusAddress,
    FileDescriptor,
    HeaderFields,
    MatchRule,
    Message,
    MessageType,
    Parser,
    message_bus,
    new_method_call,
)
lazy from jeepney.auth import BEGIN, Authenticator

from appswitch.linux.events.timers import Callback

log = logging.getLogger("appswitch.worker")

ADDRESS_VARIABLE = "DBUS_SYSTEM_BUS_ADDRESS"
_LOGIND, _PATH, _MANAGER = "org.freedesktop.login1", "/org/freedesktop/login1", "org.freedesktop.login1.Manager"
_SIGNAL = "PrepareForSleep"


def _bus_path() -> str:
    address = os.environ.get(ADDRESS_VARIABLE) or "unix:path=/run/dbus/system_bus_socket"
    return address.removeprefix("unix:path=").partition(",")[0]


class SleepDelay:
    """Calls `on_sleep` before each sleep, which then waits for `allow`, and `on_wake` after it.

    `on_readable` watches a descriptor, and returns the function that ends the watch.
    """

    def __init__(self, on_readable: Callable[[int, Callback], Callback], on_sleep: Callback, on_wake: Callback) -> None:
        self._on_readable, self._on_sleep, self._on_wake = on_readable, on_sleep, on_wake
        self._bus: socket.socket | None = None
        self._lock: FileDescriptor | None = None
        self._serials = itertools.count(1)
        #: The serial number of the request for a lock that has no reply yet, or 0.
        self._lock_request = 0

    def connect(self) -> None:
        """Connect to the system's bus, if there is one and that has not happened yet."""
        if self._bus is not None or not os.path.exists(path := _bus_path()):
            return
        self._authenticator, self._parser = Authenticator(enable_fds=True), Parser()
        self._bus = bus = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        self._unwatch: Callback = lambda: None
        try:
            bus.connect(path)
            bus.sendall(self._authenticator.data_to_send())
            self._unwatch = self._on_readable(bus.fileno(), self._read)
        except OSError as error:
            self._disconnect(error)

    def allow(self) -> None:
        self._lock_request = 0
        if self._lock is not None:
            self._lock.close()
            self._lock = None

    def _disconnect(self, reason: Exception) -> None:
        assert self._bus is not None
        log.debug("the system's bus is not available: %s", reason)
        self._unwatch()
        self._bus.close()
        self._bus = None
        self.allow()
        self._on_wake()

    def _read(self) -> None:
        assert self._bus is not None
        try:
            data, fds, _, _ = socket.recv_fds(self._bus, 4096, 16, socket.MSG_CMSG_CLOEXEC)
            if not data:
                raise ConnectionResetError("it has closed the connection")
            if not self._authenticator.authenticated:
                self._authenticate(self._bus, data)
                return
            self._parser.add_data(data, fds=list(map(FileDescriptor, fds)))
            while (message := self._parser.get_next_message()) is not None:
                self._handle(message)
        except (OSError, ValueError) as error:
            self._disconnect(error)

    def _authenticate(self, bus: socket.socket, data: bytes) -> None:
        self._authenticator.feed(data)
        if not self._authenticator.authenticated:
            bus.sendall(self._authenticator.data_to_send())
            return
        bus.sendall(BEGIN)
        self._send(message_bus.Hello())
        rule = MatchRule(type="signal", sender=_LOGIND, path=_PATH, interface=_MANAGER, member=_SIGNAL)
        self._send(message_bus.AddMatch(rule))
        self._request_lock()

    def _send(self, message: Message) -> int:
        assert self._bus is not None
        serial = next(self._serials)
        self._bus.sendall(message.serialise(serial=serial))
        return serial

    def _request_lock(self) -> None:
        arguments = "sleep", "AppSwitch", "Programs must leave their network calls", "delay"
        self._lock_request = self._send(
            new_method_call(DBusAddress(_PATH, _LOGIND, _MANAGER), "Inhibit", "ssss", arguments)
        )

    def _handle(self, message: Message) -> None:
        kind, fields = message.header.message_type, message.header.fields
        if kind == MessageType.method_return and fields[HeaderFields.reply_serial] == self._lock_request:
            [self._lock] = message.body
        elif kind == MessageType.error and fields[HeaderFields.reply_serial] == self._lock_request:
            log.info(
                "logind gives no delay lock (%s), so a suspend can fail while a program waits in accept() or connect()",
                fields[HeaderFields.error_name],
            )
        # The bus checks the sender only of a broadcast. Anybody can address a signal to this connection.
        elif fields.get(HeaderFields.member) == _SIGNAL and HeaderFields.destination not in fields:
            if message.body[0]:
                self._on_sleep()
            else:
                self._request_lock()
                self._on_wake()
