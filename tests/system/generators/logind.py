"""A private system bus, with as much of logind as concerns the machine's sleep."""

import os
import select
import subprocess
from contextlib import ExitStack
from pathlib import Path

from jeepney import (
    DBusAddress,
    HeaderFields,
    Message,
    MessageType,
    message_bus,
    new_error,
    new_method_return,
    new_signal,
)
from jeepney.io.blocking import DBusConnection, open_dbus_connection

from support.modes import ORDINARY
from support.needs import need
from support.program import DEADLINE

_NAME = "org.freedesktop.login1"
_MANAGER = DBusAddress("/org/freedesktop/login1", _NAME, f"{_NAME}.Manager")
_CONFIGURATION = """<busconfig>
  <listen>{address}</listen>
  <policy context="default">
    <allow user="*"/><allow own="*"/><allow send_destination="*"/><allow receive_sender="*"/>
  </policy>
</busconfig>
"""


class Logind(ExitStack):
    def __init__(self, folder: Path) -> None:
        super().__init__()
        self.address = f"unix:path={folder}/bus"
        (folder / "bus.conf").write_text(_CONFIGURATION.format(address=self.address))
        command = [need("dbus-daemon"), "--nofork", "--print-address", f"--config-file={folder}/bus.conf"]
        if os.geteuid() == 0:  # the bus refuses a user without a passwd entry
            users = f"root:x:0:0::/:/bin/sh\nordinary:x:{ORDINARY.uid}:{ORDINARY.gid}::/:/bin/sh\n"
            (folder / "passwd").write_text(users)
            script = 'mount --bind "$0" /etc/passwd && exec "$@"'
            command = ["unshare", "--mount", "sh", "-c", script, f"{folder}/passwd", *command]
        self.daemon = self.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE))
        self.callback(self.daemon.kill)
        assert self.daemon.stdout.readline()
        self._own = self.new_connection()
        self._own.send_and_get_reply(message_bus.RequestName(_NAME), timeout=DEADLINE)
        #: The name of the last connection that has asked for a lock.
        self.client = ""

    def new_connection(self) -> DBusConnection:
        return self.enter_context(open_dbus_connection(self.address, enable_fds=True, auth_timeout=DEADLINE))

    def _lock_request(self) -> Message:
        while (request := self._own.receive(timeout=DEADLINE)).header.message_type != MessageType.method_call:
            pass
        assert (request.header.fields[HeaderFields.member], request.body[::3]) == ("Inhibit", ("sleep", "delay"))
        self.client = request.header.fields[HeaderFields.sender]
        return request

    def refuse_lock(self) -> None:
        self._own.send(new_error(self._lock_request(), "org.freedesktop.DBus.Error.AccessDenied"))

    def grant_lock(self) -> int:
        """Answer the next request for a lock. Return a descriptor that is readable once the lock is released."""
        request = self._lock_request()
        ours, theirs = os.pipe()
        self.callback(os.close, ours)
        self._own.send(new_method_return(request, "h", (theirs,)))
        os.close(theirs)
        return ours

    def announce(self, is_sleep: bool) -> None:
        self._own.send(new_signal(_MANAGER, "PrepareForSleep", "b", (is_sleep,)))

    def announce_as_stranger(self) -> None:
        """Announce a sleep from another connection, to everybody and to the client. Return when the bus has it."""
        stranger, message = self.new_connection(), new_signal(_MANAGER, "PrepareForSleep", "b", (True,))
        stranger.send(message)
        message.header.fields[HeaderFields.destination] = self.client
        stranger.send(message)
        stranger.send_and_get_reply(message_bus.GetId(), timeout=DEADLINE)


def is_released(lock: int, timeout: float = DEADLINE) -> bool:
    return bool(select.select([lock], [], [], timeout)[0])
