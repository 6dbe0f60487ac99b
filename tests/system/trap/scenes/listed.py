"""A program's connections to itself, as /proc/net and `ss` list them."""

import os
import socket
import struct
import subprocess
from socket import AF_INET, AF_INET6, IPPROTO_TCP, SO_REUSEPORT, SOL_SOCKET, TCP_DEFER_ACCEPT

from scene import HOST, await_data, listening, main, own_port, scene


def as_listed(sock: socket.socket, name: tuple[str, int]) -> str:
    packed = socket.inet_pton(sock.family, name[0])
    return "".join(f"{word:08X}" for (word,) in struct.iter_unpack("=I", packed)) + f":{name[1]:04X}"


def is_listed(sock: socket.socket) -> bool:
    """Whether /proc/net has the socket with its names, this user and its inode."""
    names = [as_listed(sock, name) for name in (sock.getsockname(), sock.getpeername())]
    with open("/proc/net/tcp" if sock.family == AF_INET else "/proc/net/tcp6") as file:
        owners = {(int(row[7]), int(row[9])) for row in map(str.split, file) if row[1:3] == names}
    return owners == {(os.geteuid(), os.fstat(sock.fileno()).st_ino)}


def both_ends(server: socket.socket, host: str, *, blocking: bool = True) -> list[bool]:
    client = socket.socket(AF_INET6 if ":" in host else AF_INET)
    client.setblocking(blocking)
    client.connect_ex((host, server.getsockname()[1]))
    client.send(b"x")
    accepted, _ = server.accept()
    return [is_listed(client), is_listed(accepted)]


@scene
def every_own_address() -> object:
    cases = [(AF_INET, "127.0.0.1", "127.0.0.1"), (AF_INET, "", "127.0.0.9"), (AF_INET, "", "0.0.0.0")]
    cases += [(AF_INET, HOST, HOST), (AF_INET, "", "::ffff:127.0.0.1")]
    cases += [(AF_INET6, "::1", "::1"), (AF_INET6, "::", "127.0.0.1"), (AF_INET6, "::", HOST)]
    return [
        both_ends(listening(family=family, host=bound), host, blocking=blocking)
        for family, bound, host in cases
        for blocking in (True, False)
    ]


@scene
def listener_that_defers() -> object:
    server = listening()
    server.setsockopt(IPPROTO_TCP, TCP_DEFER_ACCEPT, 5)
    return both_ends(server, HOST), bool(server.getsockopt(IPPROTO_TCP, TCP_DEFER_ACCEPT))


@scene
def listeners_that_shared_a_port() -> object:
    port, servers = own_port(), [socket.socket() for _ in range(8)]
    for server in servers:
        server.setsockopt(SOL_SOCKET, SO_REUSEPORT, 1)
        server.bind((HOST, port))
        server.listen()
    for server in servers[1:4]:
        server.close()
    for server in servers[4:]:
        server.shutdown(socket.SHUT_RD)
    return [both_ends(servers[0], HOST) for _ in range(12)]


@scene
def shown_by_ss() -> object:
    server = listening()
    port = server.getsockname()[1]
    client = socket.create_connection((HOST, port))
    await_data(server)
    accepted, peer = server.accept()
    lines = subprocess.check_output(["ss", "-tnpH", f"sport = {port} or dport = {port}"], text=True).splitlines()
    names = f"{HOST}:{peer[1]}", f"{HOST}:{port}"
    return [
        any(line.split()[3:5] == list(ends) and f"pid={os.getpid()},fd={sock.fileno()})" in line for line in lines)
        for sock, ends in ((client, names), (accepted, names[::-1]))
    ]


if __name__ == "__main__":
    main()
