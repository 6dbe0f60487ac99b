"""Runs the user's ssh for a forwarder, from a process that stays outside the switch.

ssh thus has the machine's own network, names and terminal. The forwarder sends that process two descriptors, which
become the standard input and output of a new ssh, and gets ssh's exit code back. Any further message ends that ssh,
and so does the forwarder's exit.
"""

from __future__ import annotations

import os
import re
import select
import shutil
import socket
import subprocess
from contextlib import suppress
from functools import partial

from appswitch.features.forward.job import ForwardError
from appswitch.linux.process import forked
from appswitch.model.identity import quoted

#: A constant, so that no name reaches the remote shell. pipx and uv install into a folder that PATH may lack there.
_REMOTE_COMMAND = """sh -c 'PATH="$PATH:$HOME/.local/bin"; exec appswitch forward --stdio'"""
#: These override settings that are meant for interactive logins. The last also ends a ControlMaster whose link is lost.
_OPTIONS = ("-T", "-a", "-x", "-oRemoteCommand=none", "-oClearAllForwardings=yes", "-oServerAliveInterval=20")
#: These override settings that are meant for `ssh -L`. OpenSSH has them since version 8.7.
_NEW_OPTIONS = ("-oSessionType=default", "-oStdinNull=no", "-oForkAfterAuthentication=no")
#: A ProxyCommand may pass the destination to a shell, so it has only the characters of users, hosts and ssh:// URLs.
_DESTINATION_PUNCTUATION = frozenset("._-@:/[]+")
#: Seconds that ssh gets to exit by itself, and again after SIGTERM.
_EXIT_TIMEOUT = 1.0
_EXIT_USAGE = 2
_EXIT_NOT_FOUND = 127
_EXIT_SSH_FAILED = 255


def start(destination: str) -> int:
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
        forked.run_and_exit("running ssh", partial(_serve, theirs, program, destination))
    theirs.close()
    return ours.detach()


def _serve(forwarder: socket.socket, program: str, destination: str) -> None:
    version = subprocess.run([program, *_NEW_OPTIONS, "-V"], stdin=subprocess.DEVNULL, capture_output=True)
    options = _OPTIONS if version.returncode else (*_OPTIONS, *_NEW_OPTIONS)
    command = [program, *options, "--", destination, _REMOTE_COMMAND]
    with suppress(ConnectionError):  # the forwarder has exited
        while True:
            message, fds, _, _ = socket.recv_fds(forwarder, 1, 2)
            if not message:
                return
            if fds:
                forwarder.send(b"%d" % _run(forwarder, command, *fds))


def _run(forwarder: socket.socket, command: list[str], stdin: int, stdout: int) -> int:
    """Run ssh until it exits or the forwarder no longer wants it, and return its exit code."""
    process = subprocess.Popen(command, stdin=stdin, stdout=stdout)
    os.close(stdin)
    os.close(stdout)
    pidfd = os.pidfd_open(process.pid)
    select.select([forwarder.fileno(), pidfd], [], [])
    for stop in (process.terminate, process.kill):
        if not select.select([pidfd], [], [], _EXIT_TIMEOUT)[0]:
            stop()
    os.close(pidfd)
    return process.wait()


def failure(destination: str, exit_code: int, *, has_greeted: bool) -> str:
    """Explain why ssh has exited before the tunnel was ready. Its own output has gone to standard error."""
    if exit_code == _EXIT_SSH_FAILED:
        return f"ssh cannot log in to {destination}: make `ssh {destination}` work first"
    if has_greeted:
        return f"the forwarder on {destination} could not start, for the reason above"
    if exit_code == _EXIT_NOT_FOUND:
        return f"AppSwitch is not installed on {destination}, or not on the PATH of ssh's commands: install it there"
    if exit_code == _EXIT_USAGE:
        return f"AppSwitch on {destination} is too old for `forward`: upgrade it to 0.7.0 or later"
    return (
        f"{destination} did not run AppSwitch (exit code {exit_code}): make `ssh {destination} appswitch version` work"
    )
