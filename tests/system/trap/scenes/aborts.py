"""Connections that are aborted with SO_LINGER {1, 0}."""

import errno
import os
import socket
import struct

from scene import Child, await_data, await_end, listening, main, pair, poll, scene, told


def linger(sock, on=1, seconds=0):
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", on, seconds))


def rest(sock):
    """Return how many bytes are left to read, their set of values, and how the stream ends."""
    data = b""
    try:
        while more := sock.recv(1 << 20):
            data += more
    except OSError as error:
        return len(data), sorted(set(data)), errno.errorcode[error.errno]
    return len(data), sorted(set(data)), "EOF"


def aborted(closing, other):
    closing.sendall(b"half")
    await_data(other)
    linger(closing)
    closing.close()
    return rest(other)


@scene
def by_the_client():
    return aborted(*pair())


@scene
def by_the_server():
    return aborted(*reversed(pair()))


@scene
def seen_by_poll_and_so_error():
    client, server = pair()
    linger(server)
    server.close()
    await_end(client)
    return poll(client), told(client.getpeername), client.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)


@scene
def set_twice_adds_no_data():
    client, server = pair()
    linger(server)
    linger(server)
    client.sendall(b"all")
    client.shutdown(socket.SHUT_WR)
    return rest(server)


@scene
def set_while_the_request_is_unread():
    client, server = pair()
    client.sendall(b"request")
    await_data(server)
    linger(server)
    return server.recv(99).decode(), aborted(server, client)


@scene
def turned_off_again():
    client, server = pair()
    linger(server)
    linger(server, 0)
    events = poll(server)
    server.sendall(b"all")
    server.close()
    return events, rest(client)


@scene
def with_a_timeout_is_no_abort():
    client, server = pair()
    linger(server, 1, 5)
    server.sendall(b"all")
    server.close()
    return rest(client)


@scene
def inline_urgent_data_adds_no_data():
    client, server = pair()
    server.setsockopt(socket.SOL_SOCKET, socket.SO_OOBINLINE, 1)
    linger(server)
    client.close()
    return rest(server)


@scene
def by_a_process_that_exits():
    listener = listening()

    def serve():
        server, _ = listener.accept()
        linger(server)
        os.dup(server.fileno())  # only the exit closes this

    child = Child(serve)
    client = socket.create_connection(listener.getsockname())
    child.answer()
    return rest(client)


@scene
def closed_before_accept():
    listener = listening()
    client = socket.create_connection(listener.getsockname())
    client.sendall(b"x" * 20_000)
    linger(client)
    linger(client)
    client.close()
    server, address = listener.accept()
    return rest(server), address[0] == server.getsockname()[0]


@scene
def set_before_accept_and_closed_after_it():
    listener = listening()
    client = socket.create_connection(listener.getsockname())
    linger(client)
    server, _ = listener.accept()
    events = poll(server)
    client.sendall(b"half")
    client.close()
    return events, rest(server)


@scene
def inherited_from_a_listener_that_set_it_late():
    listener = listening()
    linger(listener)
    client = socket.create_connection(listener.getsockname())
    listener.accept()[0].close()
    return rest(client)


@scene
def invalid_arguments():
    client, _server = pair()
    return told(client.setsockopt, socket.SOL_SOCKET, socket.SO_LINGER, 1)


if __name__ == "__main__":
    main()
