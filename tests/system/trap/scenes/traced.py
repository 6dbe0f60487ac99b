"""Signals and the calls that a tracer must shield from them. The C library's calls are used: Python would retry."""

import ctypes
import os
import pty
import select
import signal
import socket
import struct
import threading
import time
import tty
import zlib
from collections.abc import Callable
from functools import partial

from interrupted import NO_RESTART, RESTART, Storm, full, handle, interrupting, kind, packed
from scene import HOST, LIMIT, Child, await_call, listening, main, pair, poll, raw, scene, timeval

IGNORED = (signal.SIGCHLD, signal.SIGWINCH, signal.SIGURG, signal.SIGCONT, signal.SIGUSR2, signal.SIGRTMIN + 1)
SHORT = 0.15
NUMBERS = {
    "x86_64": {"io_setup": 206, "io_getevents": 208, "semop": 65},
    "aarch64": {"io_setup": 0, "io_getevents": 4, "semop": 193},
}[os.uname().machine]
EPOLL_PWAIT2 = 441
BUFFER = ctypes.create_string_buffer(64)
DATA = os.urandom(1 << 16) * 256


def status(pid: int, field: str) -> str:
    with open(f"/proc/{pid}/status") as file:
        return file.read().partition(f"\n{field}:")[2].split()[0]


def await_sleep(pid: int) -> None:
    """Return once a process has taken its signals, and sleeps, or has exited."""
    while status(pid, "State") != "Z" and (int(status(pid, "ShdPnd"), 16) or status(pid, "State") != "S"):
        time.sleep(0.002)


def ignore() -> None:
    for number in IGNORED[-2:]:
        signal.signal(number, signal.SIG_IGN)


def send_ignored(pid: int) -> None:
    for number in IGNORED:
        await_sleep(pid)
        os.kill(pid, number)
    await_sleep(pid)


def send_until_exit(*children: Child) -> None:
    """Send ignored signals, but only to a child that sleeps, so that a slow tracer can keep up."""
    while {*(states := {child.pid: status(child.pid, "State") for child in children}).values()} != {"Z"}:
        for pid in (pid for pid, state in states.items() if state == "S"):
            os.kill(pid, signal.SIGWINCH)
        time.sleep(0.02)


def start(call: Callable[[], object]) -> Child:
    """Start a child that makes the call, and return once it sleeps in it."""
    ignore()
    reader, writer = os.pipe()
    child = Child(lambda: os.write(writer, b"x") and call())
    os.read(reader, 1)
    await_sleep(child.pid)
    return child


def shielded(call: Callable[[], object], then: Callable[[], object]) -> object:
    """Return the result of a call that gets each ignored signal before `then` ends it."""
    child = start(call)
    send_ignored(child.pid)
    then()
    return child.answer()


def with_timeout(sock: socket.socket, seconds: float) -> socket.socket:
    for option in (socket.SO_RCVTIMEO, socket.SO_SNDTIMEO):
        sock.setsockopt(socket.SOL_SOCKET, option, timeval(seconds))
    return sock


def fill(sock: socket.socket) -> None:
    while isinstance(raw("send", sock.fileno(), DATA, len(DATA), socket.MSG_DONTWAIT), int):
        pass


def waits(seconds: float, kept: list[object]) -> dict[str, Callable[[], object]]:
    """Return calls that wait for something that never happens, with this timeout."""
    timespec = struct.pack("ll", int(seconds), int(seconds % 1 * 1e9))
    epoll, context = select.epoll(), ctypes.c_ulong()
    near, far = socket.socketpair()
    fill(with_timeout(near, seconds))
    unix, crowded, queued, late = (socket.socket(socket.AF_UNIX) for _ in range(4))
    for server in (unix, crowded):
        server.bind("")
        server.listen(0)
    queued.connect(name := crowded.getsockname())
    name = struct.pack("H", socket.AF_UNIX) + name
    tcp, (client, accepted) = listening(), pair()
    for sock in (unix, late, tcp, client):
        with_timeout(sock, seconds)
    kept += [far, crowded, queued, accepted]

    def io_getevents() -> object:
        raw("syscall", NUMBERS["io_setup"], 1, ctypes.byref(context))
        one = ctypes.c_long(1)
        return raw("syscall", NUMBERS["io_getevents"], context, one, one, BUFFER, timespec)

    milliseconds = int(1000 * seconds)
    return {
        "epoll_wait": lambda: raw("epoll_wait", epoll.fileno(), BUFFER, 1, milliseconds),
        "epoll_pwait": lambda: raw("epoll_pwait", epoll.fileno(), BUFFER, 1, milliseconds, bytes(128)),
        "epoll_pwait2": lambda: raw("syscall", EPOLL_PWAIT2, epoll.fileno(), BUFFER, 1, timespec, None, None),
        "sigtimedwait": lambda: raw("sigtimedwait", bytes(128), None, timespec),
        "io_getevents": io_getevents,
        "recv": lambda: raw("recv", client.fileno(), BUFFER, 1, 0),
        "read": lambda: raw("read", near.fileno(), BUFFER, 1),
        "send": lambda: raw("send", near.fileno(), DATA, 1 << 16, 0),
        "splice": lambda: raw("splice", client.fileno(), None, os.pipe()[1], None, 1, 0),
        "accept": lambda: raw("accept", tcp.fileno(), None, None),
        "accept, Unix": lambda: raw("accept", unix.fileno(), None, None),
        "connect, Unix": lambda: raw("connect", late.fileno(), name, len(name)),
    }


@scene
def timeouts_expire_under_ignored_signals() -> object:
    """They expire no earlier than they should, although the signals go on until they have."""
    ignore()

    def timed(call: Callable[[], object]) -> object:
        began = time.monotonic()
        return call(), time.monotonic() - began > SHORT - 0.02

    kept: list[object] = []
    children = {name: Child(partial(timed, call)) for name, call in waits(SHORT, kept).items()}
    send_until_exit(*children.values())
    return {name: child.answer() for name, child in children.items()}


def ended_by(end: Callable[[int], object]) -> object:
    """Return the results of the calls when `end` gets their process, both before and after ignored signals."""
    kept: list[object] = []
    results: dict[str, list[object]] = {}
    for name, call in waits(LIMIT, kept).items():
        for is_restarted in (False, True):
            child = start(call)
            if is_restarted:
                send_ignored(child.pid)
            end(child.pid)
            results.setdefault(name, []).append(child.answer())
    return results


@scene
def handler_ends_waits_with_timeouts() -> object:
    """SA_RESTART makes no difference."""
    handle(signal.SIGUSR1, RESTART)
    return ended_by(lambda pid: os.kill(pid, signal.SIGUSR1))


def stop_and_continue(pid: int) -> None:
    os.kill(pid, signal.SIGSTOP)
    os.waitpid(pid, os.WUNTRACED)
    os.kill(pid, signal.SIGCONT)


@scene
def stop_ends_waits_with_timeouts() -> object:
    return ended_by(stop_and_continue)


@scene
def handler_after_an_ignored_signal() -> object:
    """Both are pending when the call ends, and the ignored one is delivered first."""
    handle(signal.SIGRTMIN + 2, RESTART)
    epoll = select.epoll()

    def call() -> object:
        signal.pthread_sigmask(signal.SIG_BLOCK, both := [signal.SIGWINCH, signal.SIGRTMIN + 2])
        for number in both:
            os.kill(os.getpid(), number)
        return raw("epoll_pwait", epoll.fileno(), BUFFER, 1, -1, bytes(128))

    return Child(call).answer()


@scene
def waits_end_with_their_event() -> object:
    client, accepted = pair()
    with_timeout(client, LIMIT)
    epoll = select.epoll()
    epoll.register(client, select.EPOLLIN)
    semaphore = raw("semget", 0, 1, 0o600)

    def semop(change: int) -> object:
        return raw("syscall", NUMBERS["semop"], semaphore, struct.pack("Hhh", 0, change, 0), 1)

    take = partial(raw, "semtimedop", semaphore, struct.pack("Hhh", 0, -1, 0), 1, struct.pack("ll", int(LIMIT), 0))
    try:
        return [
            shielded(lambda: raw("recv", client.fileno(), BUFFER, 9, 0), lambda: accepted.send(b"abc")),
            shielded(lambda: raw("epoll_wait", epoll.fileno(), BUFFER, 1, -1), lambda: accepted.send(b"abc")),
            shielded(lambda: semop(-1), lambda: semop(1)),
            shielded(take, lambda: semop(1)),
        ]
    finally:
        raw("semctl", semaphore, 0, 0)  # IPC_RMID


def drain(fd: int, size: int, pid: int) -> bool:
    """Read what a process writes, and send it more signals on the way. Return whether it is the start of DATA."""
    got = bytearray()
    while len(got) < size and select.select([fd], [], [], LIMIT / 20)[0]:
        got += os.read(fd, 1 << 20)
        os.kill(pid, signal.SIGWINCH)
    return got == DATA[:size]


@scene
def writes_are_whole() -> object:
    client, accepted = pair()
    reader, writer = os.pipe()
    master, slave = pty.openpty()
    tty.setraw(slave)
    file = os.memfd_create("data")
    os.write(file, DATA)
    size = 1 << 18
    pieces = [DATA[:7], b"", DATA[7:100_000], DATA[100_000:size]]
    results = {}
    for name, source, expected, call in (
        ("write", reader, size, lambda: os.write(writer, DATA[:size])),
        ("writev", reader, size, lambda: os.writev(writer, pieces)),
        ("terminal", master, size, lambda: os.write(slave, DATA[:size])),
        ("send", accepted.fileno(), len(DATA), lambda: client.send(DATA)),
        ("sendmsg", accepted.fileno(), len(DATA), lambda: client.sendmsg([*pieces, memoryview(DATA)[size:]])),
        ("sendfile", accepted.fileno(), len(DATA), lambda: os.sendfile(client.fileno(), file, 0, len(DATA))),
    ):
        child = start(call)
        send_ignored(child.pid)
        results[name] = drain(source, expected, child.pid), child.answer()
    return results


@scene
def receives_wait_for_all() -> object:
    client, accepted = pair()

    def recvmsg() -> object:
        buffers = [bytearray(2), bytearray(3), bytearray(4)]
        return client.recvmsg_into(buffers, 0, socket.MSG_WAITALL)[0], zlib.crc32(b"".join(buffers))

    results = []
    for call in (lambda: client.recv(9, socket.MSG_WAITALL).decode(), recvmsg):
        accepted.send(b"abc")
        results.append(shielded(call, lambda: accepted.send(b"defghi")))
    accepted.send(b"abc")
    end = partial(accepted.shutdown, socket.SHUT_WR)
    return results, shielded(lambda: client.recv(9, socket.MSG_WAITALL).decode(), end)


@scene
def partial_transfers_that_end() -> object:
    """A handler, a stop and a timeout each end one, with the count so far."""
    handle(signal.SIGUSR1, RESTART)
    client, accepted = pair()
    results = []
    for end in (lambda pid: os.kill(pid, signal.SIGUSR1), stop_and_continue):
        accepted.send(b"abc")
        child = start(lambda: raw("recv", client.fileno(), BUFFER, 9, socket.MSG_WAITALL))
        send_ignored(child.pid)
        end(child.pid)
        results.append(child.answer())
    accepted.send(b"abc")
    child = Child(lambda: raw("recv", with_timeout(client, SHORT).fileno(), BUFFER, 9, socket.MSG_WAITALL))
    send_until_exit(child)
    return results, child.answer()


@scene
def write_to_a_closed_peer_raises_no_signal() -> object:
    """The write ends with its count, and an ignored signal that is pending then does not make it go on."""
    near, far = socket.socketpair()

    def call() -> object:
        far.close()
        signal.signal(signal.SIGPIPE, signal.SIG_DFL)
        return 0 < near.send(DATA) < len(DATA)

    child = start(call)
    send_ignored(child.pid)
    far.close()
    return child.answer()


@scene
def connect_with_timeout() -> object:
    """A handler ends it despite SA_RESTART, and ignored signals do not."""
    server, _ = full()
    handle(signal.SIGUSR1, RESTART)
    interrupting(signal.SIGUSR1)
    first, second = with_timeout(socket.socket(), LIMIT), with_timeout(socket.socket(), LIMIT)
    results = [raw("connect", first.fileno(), packed(server), 16)]
    first.close()
    child = start(lambda: raw("connect", second.fileno(), packed(server), 16))
    await_call(child.pid)
    send_ignored(child.pid)
    server.accept(), server.accept()
    return results, child.answer()


@scene
def other_calls_under_a_handler() -> object:
    """No call that has nothing to wait for gives EINTR, or takes effect twice."""
    storm = Storm(NO_RESTART, 0.3, 500)
    any_port = struct.pack("=H", socket.AF_INET) + bytes(2) + socket.inet_aton(HOST) + bytes(8)
    seen: set[tuple[str, object]] = set()

    def call(name: str, sock: socket.socket, *arguments: object) -> None:
        result = raw(name, sock.fileno(), *arguments)
        seen.add((name, kind(result) if name == "accept" else 0 if result == "EINPROGRESS" else result))
        if name == "accept" and isinstance(result, int):
            os.close(result)

    while not storm.over(bool(seen)):
        with socket.socket() as server, socket.socket() as client:
            server.setblocking(False), client.setblocking(False)
            call("bind", server, any_port, 16)
            call("listen", server, 4)
            call("connect", client, packed(server), 16)
            call("setsockopt", client, socket.IPPROTO_TCP, socket.TCP_NODELAY, b"\1\0\0\0", 4)
            poll(server, LIMIT, select.POLLIN)
            call("accept", server, None, None)
            call("accept", server, None, None)
    return sorted(seen, key=str)


@scene
def stop_ends_the_waits_of_other_threads() -> object:
    epoll, server = select.epoll(), with_timeout(listening(), LIMIT)

    def call() -> object:
        results: list[object] = []
        threads = [
            threading.Thread(target=lambda: results.append(raw("epoll_wait", epoll.fileno(), BUFFER, 1, -1))),
            threading.Thread(target=lambda: results.append(raw("accept", server.fileno(), None, None))),
        ]
        for thread in threads:
            thread.start()
        await_call(threads[1].native_id)
        await_sleep(threads[0].native_id)
        os.kill(os.getpid(), signal.SIGSTOP)
        for thread in threads:
            thread.join()
        return results

    child = Child(call)
    os.waitpid(child.pid, os.WUNTRACED)
    os.kill(child.pid, signal.SIGCONT)
    return child.answer()


if __name__ == "__main__":
    main()
