"""serve.py ADDRESS PORT: answer each HTTP request with the status 200, and echo each datagram."""

import contextlib
import socket
import sys
import threading

GROUP = "239.1.2.3"


def echo(sock):
    while True:
        sock.sendto(*sock.recvfrom(100))


def answer(connection):
    with connection, contextlib.suppress(OSError):
        while connection.recv(1000):
            connection.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")


address = (sys.argv[1], int(sys.argv[2]))
datagrams = socket.socket(type=socket.SOCK_DGRAM)
datagrams.bind(address)
datagrams.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, socket.inet_aton(GROUP) + bytes(4))
threading.Thread(target=echo, args=[datagrams]).start()
listener = socket.create_server(address)
while True:
    threading.Thread(target=answer, args=[listener.accept()[0]]).start()
