"""Runs the user's ssh for a forwarder, from a process that stays outside the switch.

ssh thus has the machine's own network, names and terminal. The forwarder sends that process two descriptors, which
become the standard input and output of a new ssh, and gets an `SshExit` back. Any further message ends that ssh, and so
does the forwarder's exit. After a failed login, the process also reports when the user's credentials have changed.
"""

import json
import os
import re
import select
import shutil
import signal
import socket
import subprocess
import time
import tty
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from appswitch.features.forward import logins
from appswitch.features.forward.job import ForwardError
from appswitch.features.forward.ssh_config import FileVersion, SshRoute, find_route
from appswitch.linux.process import forked, procfs
from appswitch.model.identity import quoted

#: A constant, so that no name reaches the remote shell. pipx and uv install into a folder that PATH may lack there.
_REMOTE_COMMAND = """sh -c 'PATH="$PATH:$HOME/.local/bin"; exec appswitch forward --stdio'"""
#: These override settings that are meant for interactive logins.
_OPTIONS = ("-T", "-a", "-x", "-oRemoteCommand=none", "-oClearAllForwardings=yes", "-oServerAliveInterval=20")
#: These override settings that are meant for `ssh -L`. OpenSSH has them since version 8.7.
_NEW_OPTIONS = ("-oSessionType=default", "-oStdinNull=no", "-oForkAfterAuthentication=no")
#: A ProxyCommand may pass the destination to a shell, so it has only the characters of users, hosts and ssh:// URLs.
_DESTINATION_PUNCTUATION = frozenset("._-@:/[]+")
#: Seconds that ssh gets to exit by itself, and again after SIGTERM.
_EXIT_TIMEOUT = 1.0
_EXIT_USAGE = 2
_EXIT_NOT_FOUND = 127
#: Seconds between two checks of the credentials.
_WATCH_INTERVAL = 2.0
#: The number of bytes at the end of ssh's messages that say why it has exited.
_MAX_ERRORS_SIZE = 1 << 13
_STDERR = 2

# The messages of the forwarder:
START = b"+"
STOP = b"-"
STOP_SILENT = b"!"  # the link has gone silent, so the masters that exist now count as dead
WATCH_CREDENTIALS = b"?"
KEEP_PROXY = b"="  # further logins use the user's ProxyJump or ProxyCommand as it is
#: The answer to WATCH_CREDENTIALS, once they differ from those of the last login.
CREDENTIALS_CHANGED = b"changed"


class SshExit(NamedTuple):
    """How one ssh has ended. `had_master` means that it could use a ControlMaster."""

    code: int
    is_refused: bool
    has_agent_refused: bool
    had_master: bool
    has_replaced_proxy: bool


def start(destination: str, warn: Callable[[str], None]) -> int:
    """Fork the process that runs ssh, and return the socket to it. Raises ForwardError."""
    is_plain = all(character.isalnum() or character in _DESTINATION_PUNCTUATION for character in destination)
    if not (destination and is_plain) or any(word.startswith("-") for word in re.split("[@/[]", destination)):
        raise ForwardError(
            f"--via takes [USER@]HOST or ssh://[USER@]HOST[:PORT], not {quoted(destination)}: put other settings into "
            "~/.ssh/config"
        )
    if (program := shutil.which("ssh")) is None:
        raise ForwardError("--via needs ssh, which is not on PATH: install the OpenSSH client")
    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    if os.fork() == 0:
        ours.close()
        forked.run_and_exit("running ssh", partial(_serve, theirs, program, destination, warn))
    theirs.close()
    return ours.detach()


def _serve(forwarder: socket.socket, program: str, destination: str, warn: Callable[[str], None]) -> None:
    with suppress(ConnectionError):  # the forwarder has exited
        _SshRunner(forwarder, program, destination, warn).serve()


class _SshRunner:
    """Answers the forwarder's messages, and remembers which masters are dead."""

    def __init__(self, forwarder: socket.socket, program: str, destination: str, warn: Callable[[str], None]) -> None:
        self._forwarder = forwarder
        self._program = program
        self._warn = warn
        version = subprocess.run([program, *_NEW_OPTIONS, "-V"], stdin=subprocess.DEVNULL, capture_output=True)
        options = _OPTIONS if version.returncode else (*_OPTIONS, *_NEW_OPTIONS)
        self._target = (*options, "--", destination, _REMOTE_COMMAND)
        self._keeps_proxy = False
        self._dead_masters: set[FileVersion] | None = None
        # The state of the last login:
        self._route = SshRoute((), ())
        self._credentials: list[object] = []

    def serve(self) -> None:
        while True:
            message, fds, _, _ = socket.recv_fds(self._forwarder, 1, 2)
            if not message:
                return
            if message == START:
                self._forwarder.send(json.dumps(self._log_in(*fds)).encode())
            elif message == STOP_SILENT:
                self._avoid_masters()
            elif message == WATCH_CREDENTIALS:
                self._watch_credentials()
            elif message == KEEP_PROXY:
                self._keeps_proxy = True

    def _log_in(self, stdin: int, stdout: int) -> SshExit:
        route = find_route(self._program, self._target, self._dead_masters, keeps_proxy=self._keeps_proxy)
        if route.warning not in ("", self._route.warning):
            self._warn(route.warning)
        self._route = route
        self._credentials = self._route.credentials()
        had_master = bool(self._route.masters().difference(self._dead_masters or ()))
        code, errors = _run(self._forwarder, [self._program, *route.options, *self._target], stdin, stdout)
        if logins.is_silent_loss(code, errors):
            self._avoid_masters()
        is_refused = logins.is_refused(code, errors)
        return SshExit(code, is_refused, logins.has_agent_refused(errors), had_master, route.replaces_proxy)

    def _avoid_masters(self) -> None:
        self._dead_masters = self._route.masters().union(self._dead_masters or ())

    def _watch_credentials(self) -> None:
        """Report a change of the credentials, unless the forwarder sends a message first."""
        while not select.select([self._forwarder], [], [], _WATCH_INTERVAL)[0]:
            if self._route.credentials() != self._credentials:
                self._forwarder.send(CREDENTIALS_CHANGED)
                return


def _run(forwarder: socket.socket, command: list[str], stdin: int, stdout: int) -> tuple[int, bytes]:
    """Run ssh until it exits or the forwarder no longer wants it. Return its exit code and its last messages."""
    errors = _SshErrors()
    process = subprocess.Popen(command, stdin=stdin, stdout=stdout, stderr=errors.writer)
    os.close(stdin)
    os.close(stdout)
    pidfd = os.pidfd_open(process.pid)
    errors.copy_until([forwarder.fileno(), pidfd], None)
    for number in (signal.SIGTERM, signal.SIGKILL):
        if not errors.copy_until([pidfd], time.monotonic() + _EXIT_TIMEOUT):
            for pid in (process.pid, *_helpers(process.pid)):
                with suppress(ProcessLookupError, PermissionError):
                    os.kill(pid, number)
    os.close(pidfd)
    errors.close()
    return process.wait(), errors.last


def _helpers(ssh: int) -> list[int]:
    """Return the proxies and askpass programs of an ssh and of its jump hosts' ssh.

    One that outlives ssh at a prompt takes the answer to the next prompt. What other programs have started, such as a
    browser for a single sign-on, is left out.
    """
    found = []
    for child in procfs.children(ssh):
        found.append(child)
        if procfs.process_name(child) == "ssh":
            found += _helpers(child)
    return found


class _SshErrors:
    """Copies ssh's standard error to ours, and keeps its end."""

    def __init__(self) -> None:
        self.last = b""
        if os.isatty(_STDERR):  # only on a terminal does ssh ask the user to touch a security key
            self._reader, self.writer = os.openpty()
            tty.setraw(self.writer)
        else:
            self._reader, self.writer = os.pipe()

    def copy_until(self, fds: list[int], deadline: float | None) -> bool:
        """Copy until one of `fds` is readable. Return False if the deadline comes first."""
        while deadline is None or time.monotonic() < deadline:
            timeout = None if deadline is None else max(0.0, deadline - time.monotonic())
            ready = select.select([self._reader, *fds], [], [], timeout)[0]
            if self._reader in ready:
                self._copy()
            if any(fd in ready for fd in fds):
                return True
        return False

    def close(self) -> None:
        """Copy what is queued. The end of the file is not awaited, because a master may hold the writing end."""
        deadline = time.monotonic() + _EXIT_TIMEOUT
        while select.select([self._reader], [], [], 0)[0] and time.monotonic() < deadline:
            self._copy()
        os.close(self._reader)
        os.close(self.writer)

    def _copy(self) -> None:
        data = os.read(self._reader, _MAX_ERRORS_SIZE)
        self.last = (self.last + data)[-_MAX_ERRORS_SIZE:]
        with suppress(OSError):
            os.write(_STDERR, data)


def failure(destination: str, exit_code: int, *, has_greeted: bool) -> str:
    """Explain why ssh has exited before the tunnel was ready. Its own output has gone to standard error."""
    if exit_code == logins.EXIT_SSH_FAILED:
        return f"ssh cannot log in to {destination}: make `ssh {destination}` work first"
    if has_greeted:
        return f"the forwarder on {destination} could not start, for the reason above"
    if exit_code == _EXIT_NOT_FOUND:
        return f"AppSwitch is not installed on {destination}, or not on the PATH of ssh's commands: install it there"
    if exit_code == _EXIT_USAGE:
        return f"AppSwitch on {destination} is too old for `forward`: upgrade it"
    return (
        f"{destination} did not run AppSwitch (exit code {exit_code}): make `ssh {destination} appswitch version` work"
    )
