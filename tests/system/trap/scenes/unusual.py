"""Valid calls that few programs make."""

import fcntl
import select
import socket
import struct
from socket import SOL_SOCKET

from scene import LIMIT, await_data, await_end, listening, main, pair, poll, scene, told

SO_PEERNAME = 28
SIOCOUTQNSD = 0x894B


def abort(sock):
    sock.setsockopt(SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    sock.close()


@scene
def peer_name_option_with_each_length():
    client, _server = pair()
    return [told(lambda size: len(client.getsockopt(SOL_SOCKET, SO_PEERNAME, size)), size) for size in (8, 16, 17)]


@scene
def names_of_a_closed_descriptor():
    sock = socket.socket()
    socket.close(sock.fileno())
    return told(sock.getsockname), told(sock.getpeername)


@scene
def abort_after_the_peer_has_closed():
    client, server = pair()
    server.close()
    await_data(client)
    return told(abort, client)


@scene
def reset_before_the_result_of_a_connect_is_read():
    listener, client = listening(), socket.socket()
    address = listener.getsockname()
    client.setblocking(False)
    client.connect_ex(address)
    server, _ = listener.accept()
    poll(client, LIMIT, select.POLLOUT)
    client.send(b"unread")
    await_data(server)
    server.close()
    await_end(client)
    reported = told(client.connect, address)
    client.setblocking(True)
    client.connect(address)
    listener.accept()[0].send(b"again")
    return reported, client.recv(5)


@scene
def unsent_bytes():
    client, _server = pair()
    client.setblocking(False)
    while told(client.send, bytes(1 << 16)) != "EAGAIN":
        pass
    return told(lambda: any(fcntl.ioctl(client, SIOCOUTQNSD, bytes(4))))


if __name__ == "__main__":
    main()
