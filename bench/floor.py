"""Minimal seccomp handlers in Python, which give breakdown.py a lower bound for the cost of a trapped connection.

`floor.py bare|careful SERVER… -- CLIENT…` runs both commands under a filter that traps connect() and accept(), and
prints the client's output. The bare handler only creates a socket pair, installs both ends and responds. The careful
one adds, in one flat function, what no real handler can omit. It records the current call, reads the address, checks
that the call is still pending, copies the caller's socket, queries its cookie, protocol, address and options, looks up
one decision, gives both ends TCP-sized buffers, disables SCM_RIGHTS on them, checks whether the old socket is shared,
writes the client's address to the server, and records each end. Whatever AppSwitch costs beyond that is the price of
handling all other cases.
"""

from __future__ import annotations

import _socket
import errno
import fcntl
import mmap
import os
import select
import signal
import socket
import struct
import sys
from collections.abc import Iterator

from appswitch.linux import pidfd, procmem, seccomp
from appswitch.linux.arch import NUMBERS
from appswitch.linux.bpf import classic
from appswitch.linux.epoll import LastReference
from appswitch.linux.view import view

_NOTIF_RECV, _NOTIF_SEND, _NOTIF_ADDFD = 0xC0502100, 0xC0182101, 0x40182103
_FLAG_SETFD, _FLAG_SEND = 1, 2  # SECCOMP_ADDFD_FLAG_*; see seccomp_unotify(2)
_NOTIFICATION, _RESPONSE, _ADDFD_REQUEST = struct.Struct("QIIiIQ6Q"), struct.Struct("QqiI"), struct.Struct("QIIII")
_BLANK = bytes(_NOTIFICATION.size)
_CONNECT = NUMBERS["connect"]
_RECORD, _ADDRESS, _WORD = struct.Struct("=QIBBHHH16s16s12x"), struct.Struct("=H2s4s"), struct.Struct("Q")
_SO_COOKIE, _SO_PROTOCOL, _SO_SNDBUFFORCE, _SO_PASSRIGHTS = 57, 38, 32, 83  # SOL_SOCKET options
_OPTIONS = ((socket.SO_KEEPALIVE, 4), (socket.SO_LINGER, 8), (socket.SO_RCVTIMEO, 16), (socket.SO_SNDTIMEO, 16))


def _filter() -> bytes:
    asm = classic.FilterAssembler()
    asm.load_nr()
    for name in ("connect", "accept"):
        asm.jump_equal(NUMBERS[name], yes="trap")
    asm.ret(classic.ALLOW)
    asm.label("trap")
    asm.ret(classic.NOTIFY)
    return asm.assemble()


def _start(argv: list[str]) -> tuple[int, int]:
    """Start a command under the filter. Return its pid and its seccomp listener."""
    ours, theirs = socket.socketpair()
    pid = os.fork()
    if pid == 0:
        listener = seccomp.install(_filter())
        socket.send_fds(theirs, [b"x"], [listener])
        os.execvp(argv[0], argv)
    theirs.close()
    _, fds, _, _ = socket.recv_fds(ours, 1, 1)
    ours.close()
    seccomp.prefer_sync_wake_up(fds[0])
    return pid, fds[0]


def _calls(server: int, client: int) -> Iterator[tuple[int, tuple[int, ...]]]:
    """Yield (listener, notification) for each trapped call, until the client has exited."""
    poll = select.epoll()
    for listener in (server, client):
        poll.register(listener, select.EPOLLIN)
    while True:
        for listener, events in poll.poll():
            if not events & select.EPOLLIN:
                return
            buffer = bytearray(_BLANK)
            try:
                fcntl.ioctl(listener, _NOTIF_RECV, buffer)
            except OSError as error:
                if error.errno == errno.ENOENT:
                    continue
                raise
            yield listener, _NOTIFICATION.unpack(buffer)


def _serve_bare(server: int, client: int) -> None:
    ioctl, pair = fcntl.ioctl, _socket.socketpair
    pending_accept = 0
    backlog: list[_socket.socket] = []
    for listener, (call, _, _, nr, _, _, fd, *_) in _calls(server, client):
        if nr != _CONNECT:
            if backlog:
                end = backlog.pop()
                ioctl(server, _NOTIF_ADDFD, _ADDFD_REQUEST.pack(call, _FLAG_SEND, end.fileno(), 0, 0))
                end.close()
            else:
                pending_accept = call
            continue
        client_end, server_end = pair(socket.AF_UNIX, socket.SOCK_STREAM)
        ioctl(listener, _NOTIF_ADDFD, _ADDFD_REQUEST.pack(call, _FLAG_SETFD, client_end.fileno(), fd, 0))
        client_end.close()
        if pending_accept:
            ioctl(server, _NOTIF_ADDFD, _ADDFD_REQUEST.pack(pending_accept, _FLAG_SEND, server_end.fileno(), 0, 0))
            pending_accept = 0
            server_end.close()
        else:
            backlog.append(server_end)
        ioctl(listener, _NOTIF_SEND, _RESPONSE.pack(call, 0, 0, 0))


def _serve_careful(server: int, client: int) -> None:
    ioctl, pair, read, copy_of, word = fcntl.ioctl, _socket.socketpair, procmem.read, pidfd.copy_descriptor, _WORD
    record, addfd_request, response = _RECORD.pack_into, _ADDFD_REQUEST.pack, _RESPONSE.pack
    level, last = socket.SOL_SOCKET, LastReference()
    shared = mmap.mmap(-1, 1 << 16)  # the current call, the waiting accept(), and the records of both ends
    threads: dict[int, tuple[int, int]] = {}
    decisions: dict[tuple[bytes, bytes], bool] = {}
    pending_accept: tuple[int, int, int, int] | None = None
    backlog: list[_socket.socket] = []
    client_port = 0
    for listener, (call, tid, _, nr, _, _, fd, a1, a2, *_) in _calls(server, client):
        word.pack_into(shared, 0, tid)
        if tid not in threads:
            threads[tid] = pidfd.open_thread(tid), os.open(f"/proc/{tid}/fdinfo/{fd}", os.O_RDONLY)
        handle, info = threads[tid]
        copy = copy_of(handle, fd)
        get = view(copy).getsockopt
        get(level, _SO_COOKIE, 8)
        if nr != _CONNECT:
            if backlog:
                end = backlog.pop()
                ioctl(server, _NOTIF_ADDFD, addfd_request(call, _FLAG_SEND, end.fileno(), 0, 0))
                end.close()
            else:
                fcntl.fcntl(copy, fcntl.F_GETFL)
                get(level, socket.SO_RCVTIMEO, 16)
                word.pack_into(shared, 8, tid)
                pending_accept = call, tid, a1, a2
            os.close(copy)
            continue
        address = read(tid, a1, a2)
        seccomp.valid(listener, call)
        get(level, _SO_PROTOCOL)
        view(copy).getsockname()
        [get(level, name, size) for name, size in _OPTIONS]
        os.pread(info, 256, 0)
        _, port, host = _ADDRESS.unpack_from(address)
        if not decisions.get((host, port)):
            decisions[host, port] = True
        client_end, server_end = pair(socket.AF_UNIX, socket.SOCK_STREAM)
        for sock in (client_end, server_end):
            sock.setsockopt(level, _SO_SNDBUFFORCE, 4 << 20)
            sock.setsockopt(level, _SO_PASSRIGHTS, 0)
        client_port = (client_port + 1) % 28_000
        cookie = int.from_bytes(client_end.getsockopt(level, _SO_COOKIE, 8), "little")
        record(shared, 4096, cookie, 1, 1, 2, 0, client_port, a2, host, host)
        ioctl(listener, _NOTIF_ADDFD, addfd_request(call, _FLAG_SETFD, client_end.fileno(), fd, 0))
        last.close_and_check(copy)
        if pending_accept is not None:
            waiter, thread, address_pointer, size = pending_accept
            if address_pointer:
                procmem.write(thread, server, waiter, address_pointer, address, size, read(thread, size, 4))
            cookie = int.from_bytes(server_end.getsockopt(level, _SO_COOKIE, 8), "little")
            record(shared, 8192, cookie, 2, 1, 2, 1, a2, client_port, host, host)
            ioctl(server, _NOTIF_ADDFD, addfd_request(waiter, _FLAG_SEND, server_end.fileno(), 0, 0))
            word.pack_into(shared, 8, 0)
            pending_accept = None
            server_end.close()
        else:
            backlog.append(server_end)
        client_end.close()
        ioctl(listener, _NOTIF_SEND, response(call, 0, 0, 0))
        word.pack_into(shared, 0, 0)


def main(argv: list[str]) -> int:
    """Run the server and the client. Return the client's exit code."""
    kind, *argv = argv
    separator = argv.index("--")
    server_pid, server = _start(argv[:separator])
    try:
        client_pid, client = _start(argv[separator + 1 :])
        (_serve_careful if kind == "careful" else _serve_bare)(server, client)
        return os.waitstatus_to_exitcode(os.waitpid(client_pid, 0)[1])
    finally:
        os.kill(server_pid, signal.SIGKILL)
        os.waitpid(server_pid, 0)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
