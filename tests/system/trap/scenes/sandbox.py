"""A network namespace that the program made itself, as sandboxes do: who is reached from there, and what it may do."""

import ctypes
import fcntl
import os
import signal
import socket
import struct
import subprocess

from scene import HOST, Child, await_call, listening, main, raw, scene, told

_NEWUSER_AND_NEWNET = 0x10000000 | 0x40000000
_SIOCGIFCONF, _SIOCGIFFLAGS, _SIOCSIFFLAGS, _UP = 0x8912, 0x8913, 0x8914, 1


def enter() -> None:
    """Leave for a namespace where nothing is, and take loopback up there."""
    assert raw("unshare", _NEWUSER_AND_NEWNET) == 0
    with socket.socket() as sock:
        flags = struct.unpack("16sH22x", fcntl.ioctl(sock, _SIOCGIFFLAGS, struct.pack("16s24x", b"lo")))[1]
        fcntl.ioctl(sock, _SIOCSIFFLAGS, struct.pack("16sH22x", b"lo", flags | _UP))


def answered(address: tuple[str, int]) -> object:
    """What a server there sends, or how connect() fails."""
    with socket.socket() as sock:
        sock.settimeout(10)
        return told(sock.connect, address) or sock.recv(16).decode()


@scene
def nobody_outside_is_reached() -> object:
    with listening(host="127.0.0.1") as own, listening() as other, socket.socket(type=socket.SOCK_DGRAM) as datagrams:
        datagrams.bind((HOST, 0))
        places = [own.getsockname(), other.getsockname(), ("127.0.0.1", 1), ("192.0.2.1", 80), ("192.0.2.1", 53)]

        def inside() -> object:
            enter()
            with socket.socket(type=socket.SOCK_DGRAM) as sock:
                return [answered(place) for place in places], told(sock.sendto, b"x", datagrams.getsockname())

        return Child(inside).answer()


@scene
def two_with_one_port_each_reach_their_own() -> object:
    """The same port is also served outside."""
    with listening(host="127.0.0.1") as outside, socket.socket(type=socket.SOCK_DGRAM) as datagrams:
        address = outside.getsockname()
        datagrams.bind(address)

        def inside(name: bytes) -> object:
            enter()
            with socket.create_server(address) as server, socket.socket(type=socket.SOCK_DGRAM) as own:
                own.bind(address)
                own.sendto(b"datagram of " + name, address)

                def serve() -> None:
                    connection, client = server.accept()
                    connection.sendall(name + b" " + client[0].encode())

                serving = Child(serve)
                heard = answered(address)
                serving.answer()
                return heard, own.recv(64).decode()

        children = [Child(lambda name=name: inside(name)) for name in (b"a", b"b")]
        outside.settimeout(0)
        return [child.answer() for child in children], told(outside.accept)


@scene
def a_socket_made_before_stays_outside() -> object:
    with listening(host="127.0.0.1") as server, socket.socket() as client:

        def inside() -> object:
            enter()
            client.connect(server.getsockname())
            return client.recv(16).decode()

        child = Child(inside)
        server.accept()[0].sendall(b"outside")
        return child.answer()


@scene
def interfaces_are_those_inside() -> object:
    def inside() -> object:
        enter()
        with socket.socket(type=socket.SOCK_DGRAM) as sock:
            found = ctypes.create_string_buffer(400)
            asked = fcntl.ioctl(sock, _SIOCGIFCONF, struct.pack("i4xQ", len(found), ctypes.addressof(found)))
            length = struct.unpack("i12x", asked)[0]
        return found.raw[:length].hex()

    return Child(inside).answer()


@scene
def without_capabilities() -> object:
    """They are gone after exec(), since the user is not root there."""

    def inside() -> object:
        enter()
        code = """
import fcntl, socket, struct
from scene import told
sock = socket.socket()
print(told(sock.bind, ("127.0.0.1", 80)), told(sock.setsockopt, socket.SOL_SOCKET, 32, 1 << 20),
      told(sock.setsockopt, socket.IPPROTO_IP, 19, 1), told(fcntl.ioctl, sock, 0x8914, struct.pack("16s24x", b"lo")))
"""
        return subprocess.run(["python3", "-c", code], capture_output=True, text=True, check=True).stdout

    return Child(inside).answer()


@scene
def a_server_killed_in_accept_leaves_its_port() -> object:
    def inside() -> object:
        enter()
        server = listening(host="127.0.0.1")
        address = server.getsockname()

        def serve() -> None:
            server.accept()

        serving = Child(serve)
        server.close()
        await_call(serving.pid)
        os.kill(serving.pid, signal.SIGKILL)
        serving.answer()
        return answered(address)

    return Child(inside).answer()


if __name__ == "__main__":
    main()
