"""Starts the monitor, and runs its steps.

It is forked before the sandbox's namespaces are entered, so that the program can neither signal nor inspect it. Once
the sandbox is built, the monitor gets descriptors of its user namespace and of its private folders.
"""

import _signal  # type: ignore[import-not-found]  # the part of `signal` that needs no other import
import _socket  # the part of `socket` that needs no other import
import errno
import os
import select
import struct
import time

from appswitch.features.sandbox.monitor import home_lock
from appswitch.features.sandbox.monitor.leftovers import Leftovers
from appswitch.features.sandbox.monitor.processes import SandboxProcesses
from appswitch.features.sandbox.monitor.terminal import Terminal
from appswitch.linux import folder_use, libc
from appswitch.linux.isolation import apparmor_label, landlock
from appswitch.linux.process import companion
from appswitch.model.sandbox.request import AUTO, STOP, SandboxError
from appswitch.text import diagnostics

_NAME = "appswitch-mon"
_STDERR = 2
_RETRY_DELAY = 0.1
_USER_NAMESPACE = "/proc/self/ns/user"


class Monitor:
    """The monitor of one sandbox. `leftovers` is the value of that option, and `home` the lasting home or ""."""

    def __init__(self, leftovers: str, home: str) -> None:
        self._leftovers = leftovers
        self._home = home
        self._terminal = Terminal()
        self._signals_are_scoped = False
        self._fds_format = "i"

    def scope_signals(self) -> None:
        """Let this process and its future descendants signal only each other, if Landlock can. Raises OSError.

        Call this before `start`, in the process that becomes the program. The monitor can then kill exactly the
        sandbox's processes with one call. The sandbox's own, nested scope keeps the program from doing the reverse.
        """
        self._signals_are_scoped = landlock.restrict(signals=True)

    def start(self, program_pid: int) -> None:
        """Fork the monitor, which waits for the exit of this program. Raises SandboxError."""
        try:
            self._channel, theirs = _socket.socketpair()
            companion.start(_NAME, lambda pidfd: self._run(theirs, pidfd), (theirs.fileno(), _STDERR), program_pid)
        except OSError as error:
            raise SandboxError(
                f"no process can be started to clean up after the sandbox ({error.strerror}): raise the limits of "
                "processes and open files"
            ) from None
        theirs.close()

    def hand_over(self) -> None:
        """Send the monitor the current user namespace. Raises OSError."""
        with libc.closing_fd(os.open(_USER_NAMESPACE, os.O_RDONLY)) as namespace:
            fds = struct.pack(self._fds_format, namespace)
            self._channel.sendmsg([b"\0"], [(_socket.SOL_SOCKET, _socket.SCM_RIGHTS, fds)])
        self._channel.close()

    def _run(self, channel: _socket.socket, program_pidfd: int) -> None:
        for number in (_signal.SIGHUP, _signal.SIGINT, _signal.SIGTERM):  # `pkill -f CMD` matches this process too
            _signal.signal(number, _signal.SIG_IGN)
        os.chdir("/")
        apparmor_label.leave_own_profile()  # or a leftover with its own profile would refuse the signals
        _, received, _, _ = channel.recvmsg(1, _socket.CMSG_SPACE(struct.calcsize(self._fds_format)))
        if not received:
            return  # the start has failed
        [namespace] = struct.unpack(self._fds_format, received[0][2])
        assert not os.path.samestat(os.fstat(namespace), os.stat(_USER_NAMESPACE))
        if self._home:
            folder_use.hold(self._home)
        poll = select.poll()
        poll.register(program_pidfd, select.POLLIN)
        poll.poll()
        # Nothing is printed earlier, because the program could have made standard error block.
        if messages := self._clean_up(namespace):
            os.write(_STDERR, b"".join(map(diagnostics.line, messages)))

    def _clean_up(self, namespace: int) -> list[str]:
        """Run all steps, again if descriptors have run out, and return the messages for the user."""
        while True:
            try:
                return self._end_leftovers(namespace)
            except OSError as error:
                if error.errno not in (errno.EMFILE, errno.ENFILE):
                    raise
            time.sleep(_RETRY_DELAY)

    def _end_leftovers(self, namespace: int) -> list[str]:
        leftovers = Leftovers(SandboxProcesses(namespace), self._terminal)
        if self._leftovers == STOP:
            if self._home:
                home_lock.hold(self._home)
            return leftovers.stop_all(signals_are_scoped=self._signals_are_scoped)
        return leftovers.stop_readers() if self._leftovers == AUTO else []
