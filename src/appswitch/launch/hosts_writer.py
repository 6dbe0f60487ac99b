"""The process that keeps a program's frequent names in its /etc/hosts, for `run --hosts-cache`.

The relay chooses the lines, and repeats them while they hold (`relay/dns/hosts_cache.py`). A file cannot expire, so
this process removes them when the relay falls silent. The switch never writes the file, whose owner could block it.

If the switch is down or hangs, the names are removed after 2 seconds. If this process, `appswitch-hosts`, is killed
with SIGKILL, they stay.
"""

import os
import select
import signal
import socket
from functools import partial

from appswitch.launch.confine import LaunchError
from appswitch.linux import libc
from appswitch.linux.process import companion, user

#: Seconds for which the relay's lines stay without being repeated. This is less than their TTL in DNS.
LEASE = 2.0
_NAME = "appswitch-hosts"
_HEADING = b"\n# Frequent names, from --hosts-cache\n"
_MAX_SIZE = 8192


def start(account: user.UserAccount | None) -> socket.socket:
    """Start the writer before this process is confined, and return the socket to it. Raises LaunchError.

    `account` is the user that this process has yet to become, and who will own the file.
    """
    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    with ours:
        try:
            companion.start(_NAME, partial(_serve, ours, account), keep=(ours.fileno(),))
        except OSError:
            raise LaunchError("no process can be started for --hosts-cache: raise the limit of processes") from None
    return theirs


def send_file(sock: socket.socket, private_dir: str) -> int:
    """Give the writer the file of `host_files.install`, and return the socket for the switch. Raises LaunchError."""
    try:
        with libc.closing_fd(os.open(f"{private_dir}/hosts", os.O_RDWR)) as file:
            socket.send_fds(sock, [b"\0"], [file])
    except OSError as error:
        raise LaunchError(f"--hosts-cache has no /etc/hosts to write ({error.strerror}): leave it out") from None
    return sock.detach()


def next_text(text: bytes, lines: bytes) -> bytes:
    """Return what a hosts file should become on its way to having these lines. Its own entries take precedence.

    The result only extends or truncates the text, so that a reader never sees parts of two lines as one.
    """
    own = text.partition(_HEADING)[0]
    taken = {word for line in own.lower().splitlines() for word in line.partition(b"#")[0].split()}
    added = b"".join(line + b"\n" for line in lines.splitlines() if line and taken.isdisjoint(line.split()))
    wanted = own + _HEADING + added
    return wanted if added and wanted.startswith(text) else own


def _serve(sock: socket.socket, account: user.UserAccount | None, _program_pidfd: int) -> None:
    """Follow the relay until the switch closes the socket, which it does when all of the program has exited."""
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM):  # its lines would stay for good
        signal.signal(number, signal.SIG_IGN)
    os.chdir("/")
    if account is not None:
        user.become(account)
    _, files, _, _ = socket.recv_fds(sock, 1, 1)
    if not files:
        return  # the start has failed
    poll = select.poll()
    poll.register(sock, select.POLLIN)
    lines = b"\n"
    while lines:
        lines = sock.recv(_MAX_SIZE) if poll.poll(LEASE * 1000 if lines.strip() else None) else b"\n"
        _update(files[0], lines)


def _update(file: int, lines: bytes) -> None:
    text = os.pread(file, os.fstat(file).st_size, 0)
    new_text = next_text(text, lines)
    if len(new_text) < len(text):
        os.ftruncate(file, len(new_text))
    elif len(new_text) > len(text):
        os.pwrite(file, new_text[len(text) :], len(text))
