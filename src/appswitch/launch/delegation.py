"""Lets a copy's runner carry out a command, which saves the command's imports. It imports almost nothing itself.

The runner forks a *delegate* (`app/runner/delegates.py`), which has the modules loaded. That takes the command's
arguments, variables, folder and standard streams, and runs the same code as the command would. If no runner answers,
or the delegate declines, the command does its work itself.

    delegate: GREETING
    command:  (arguments, variables, umask), with descriptors for its streams and its folder
    delegate: an exit code, or (argv, variables, folder) to execute, or None to decline

The messages are in Python's own format, because both sides are the same user's and of the same installation.
"""

import _socket
import marshal
import os
import sys
import zlib
lazy from collections.abc import Sequence

from appswitch.launch import execution
from appswitch.linux.process import own_environment

GREETING = b"+"
#: Seconds to wait for a runner that is busy or suspended.
_GREETING_TIMEOUT = 0.5
_SUBCOMMANDS = ("run", "ps", "logs", "down", "env", "focus")
#: The size of struct ucred, and the place of its user.
_CREDENTIALS_SIZE, _UID = 12, slice(4, 8)
_PACKAGE = os.path.dirname(os.path.dirname(__file__))


def suits(arguments: Sequence[str]) -> bool:
    """Return whether a delegate can carry out a command line. It must end soon, and name no file that is only ours."""
    if len(arguments) < 2 or arguments[0] != "app" or arguments[1] not in _SUBCOMMANDS:
        return False
    own = arguments[: arguments.index("--")] if "--" in arguments else arguments
    is_following = arguments[1] == "logs" and any(word.startswith("-") and "f" in word for word in own)
    return not is_following and not any("/dev/" in word or "/proc/" in word for word in own)


def address_of(folder: str) -> str:
    """Return the abstract address of the runner in a folder, for this installation and these rights."""
    context = (_PACKAGE, sys.executable, os.getresuid(), os.getresgid(), sorted(os.getgroups()), folder)
    return f"\0appswitch-delegates/{os.geteuid()}/{zlib.crc32(ascii(context).encode()):x}"


def attempt(arguments: Sequence[str]) -> int | None:
    """Have a delegate carry out the command, and return its exit code, or None if there is none. This may execute."""
    try:
        if (sock := _connect()) is None:
            return None
    except OSError:
        return None
    try:
        try:
            _send_request(sock, arguments)
        except OSError:  # a standard stream is closed, or the runner is exiting
            return None
        answer = receive_all(sock)
    finally:
        sock.close()
    if not answer and arguments[1] == "down":  # systemd ends a unit's other processes with its runner
        return None
    if not answer:
        os.write(2, b"appswitch: the process that carried out this command was killed: try again\n")
        return execution.EXIT_FAILURE if arguments[1] == "run" else 1
    outcome: int | tuple[list[str], dict[bytes, bytes], str] | None = marshal.loads(answer)
    if isinstance(outcome, tuple):
        argv, variables, folder = outcome
        if folder:
            os.chdir(folder)
        execution.exec_program(argv[0], argv, variables)
    return outcome


def receive_all(sock: _socket.socket) -> bytes:
    """Return the rest of a stream, or nothing if it was reset."""
    try:
        return b"".join(iter(lambda: sock.recv(1 << 16), b""))
    except OSError:
        return b""


def _connect() -> _socket.socket | None:
    """Connect to a delegate of the nearest folder that has a runner. Raises OSError."""
    folder = os.getcwd()
    sock = _socket.socket(_socket.AF_UNIX)
    try:
        sock.settimeout(_GREETING_TIMEOUT)
        while sock.connect_ex(address_of(folder)) and folder != "/":
            folder = os.path.dirname(folder)
        # Anybody can listen at an abstract address, and would get our variables and streams.
        credentials = sock.getsockopt(_socket.SOL_SOCKET, _socket.SO_PEERCRED, _CREDENTIALS_SIZE)
        is_own = int.from_bytes(credentials[_UID], sys.byteorder) == os.geteuid()
        if is_own and sock.fileno() > 2 and sock.recv(1) == GREETING:
            sock.settimeout(None)
            return _socket.socket(fileno=sock.detach())
        return None
    finally:
        sock.close()


def _send_request(sock: _socket.socket, arguments: Sequence[str]) -> None:
    os.umask(umask := os.umask(0o077))
    request = marshal.dumps((list(arguments), own_environment.read(), umask))
    for fd in range(3):
        os.fstat(fd)
    folder = os.open(".", os.O_PATH)
    try:
        fds = b"".join(fd.to_bytes(4, sys.byteorder) for fd in (0, 1, 2, folder))
        sock.sendmsg([len(request).to_bytes(8)], [(_socket.SOL_SOCKET, _socket.SCM_RIGHTS, fds)], _socket.MSG_NOSIGNAL)
        sock.sendall(request, _socket.MSG_NOSIGNAL)
    finally:
        os.close(folder)
