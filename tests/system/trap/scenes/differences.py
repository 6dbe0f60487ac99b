"""Scenes that show known differences from native sockets. tests/system/differential/known.toml lists each of them."""

import ctypes
import os
import signal
import socket
import struct

from interrupted import NO_RESTART, RESTART, Storm, handle, interrupting, kind, pause
from scene import LIMIT, await_data, listening, main, pair, poll, raw, scene, timeval, told

TCP_INQ = 36


@scene
def peer_has_closed() -> object:
    """Poll adds a hang-up; the first send fails, not only the second."""
    client, server = pair()
    server.close()
    await_data(client)
    return poll(client), told(client.send, b"x")


@scene
def peer_reads_no_more() -> object:
    client, server = pair()
    server.shutdown(socket.SHUT_RD)
    return told(client.send, b"x")


@scene
def reset_asked_for_before_a_read() -> object:
    """A read that finds no data cancels SO_LINGER {1, 0}."""
    client, server = pair()
    client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    told(client.recv, 1, socket.MSG_DONTWAIT)
    client.close()
    return told(lambda: server.recv(1).decode())


@scene
def connect_waiting_for_a_listener_that_closes() -> object:
    server = listening(0)
    first, late = socket.create_connection(server.getsockname()), socket.socket()
    late.setblocking(False)
    told(late.connect, server.getsockname())
    server.close()
    poll(late, LIMIT)
    first.close()
    return os.strerror(late.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR))


@scene
def listener_read_and_written() -> object:
    server = listening()
    return told(server.recv, 1), told(server.send, b"x")


@scene
def bytes_that_are_left() -> object:
    """TCP_INQ, set on a connection."""
    client, server = pair()
    answer = told(client.setsockopt, socket.IPPROTO_TCP, TCP_INQ, 1)
    server.sendall(b"four")
    await_data(client)
    return answer, [struct.unpack("i", data)[0] for _, _, data in client.recvmsg(1, 64)[1]]


@scene
def accept_with_timeout_and_restart() -> object:
    """With SO_RCVTIMEO set accept() is not restarted natively, whatever SA_RESTART says (signal(7))."""
    server = listening()
    server.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, timeval(LIMIT))
    handle(signal.SIGUSR1, RESTART)

    def connect() -> None:
        pause()
        socket.create_connection(server.getsockname())

    interrupting(signal.SIGUSR1, then=connect)
    return kind(raw("accept", server.fileno(), None, None))


@scene
def other_calls_are_interrupted() -> object:
    """A handler without SA_RESTART that runs during a trapped call gives EINTR, natively never.

    The signal is not that of a child or a timer, because the switch restarts the calls of a process that handles those.
    """
    server = listening()
    room, length = ctypes.create_string_buffer(64), ctypes.c_int(64)
    storm = Storm(NO_RESTART, LIMIT, number=signal.SIGUSR1)
    # Natively a second; trapped at least five, should the first signals all miss.
    found = any(raw("getsockname", server.fileno(), room, ctypes.byref(length)) == "EINTR" for _ in range(300_000))
    storm.end()
    return found


if __name__ == "__main__":
    main()
