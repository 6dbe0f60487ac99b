"""What bind() means for clients. The servers are the program's own."""

import socket
from socket import AF_INET, AF_INET6, SO_REUSEADDR, SO_REUSEPORT, SOL_SOCKET

from scene import HOST, listening, main, own_port, raw, scene, told


def bound(host: str, port: int, *options: int, family: int = AF_INET) -> socket.socket:
    sock = socket.socket(family)
    for option in options:
        sock.setsockopt(SOL_SOCKET, option, 1)
    sock.bind((host, port))
    return sock


def can_bind(host: str, port: int, *options: int) -> object:
    return told(lambda: bound(host, port, *options).close())


def disconnect(sock: socket.socket) -> object:
    return raw("connect", sock.fileno(), bytes(16), 16)


def talks(client: socket.socket, server: socket.socket) -> bool:
    """Whether the server gets the client's data, from the client's address. The connection stays open."""
    accepted, peer = server.accept()
    client.sendall(b"x")
    is_right = accepted.recv(1) == b"x" and peer == client.getsockname() == accepted.getpeername()
    accepted.detach()
    return is_right


@scene
def bound_address_is_the_source() -> object:
    found = []
    for source, target in (("127.0.0.2", "127.0.0.1"), ("127.0.0.2", HOST), (HOST, "127.0.0.3"), ("", "127.0.0.3")):
        server, client = listening(host=target), bound(source, 0)
        client.connect(server.getsockname())
        found.append([client.getsockname()[0], talks(client, server)])
    return found


@scene
def connected_client_reserves_its_port() -> object:
    found = []
    for options in ((), (SO_REUSEADDR,), (SO_REUSEPORT,)):
        server, port = listening(), own_port()
        client = bound(HOST, port, *options)
        client.connect(server.getsockname())
        found.append([can_bind(HOST, port, *others) for others in ((), (SO_REUSEADDR,), (SO_REUSEPORT,))])
        found.append([can_bind("", port), can_bind("127.0.0.1", port), client.getsockopt(SOL_SOCKET, SO_REUSEADDR)])
    return found


@scene
def one_port_to_several_servers() -> object:
    found = []
    for family, host in ((AF_INET, HOST), (AF_INET6, "::1")):
        for option in (SO_REUSEADDR, SO_REUSEPORT):
            port, servers = own_port(), [listening(family=family, host=host) for _ in range(3)]
            clients = [bound(host, port, option, family=family) for _ in range(4)]
            for client, server in zip(clients, servers, strict=False):
                client.connect(server.getsockname())
                found.append(talks(client, server))
            found.append(told(clients[3].connect, servers[0].getsockname()))
    return found


@scene
def from_the_port_of_a_listener() -> object:
    port, servers = own_port(), [listening(), listening()]
    own = bound("", port, SO_REUSEPORT)
    own.listen()
    clients = [bound("", port, SO_REUSEPORT) for _ in servers]
    for client, server in zip(clients, servers, strict=True):
        client.connect(server.getsockname())
    return [*map(talks, clients, servers), talks(socket.create_connection((HOST, port)), own)]


@scene
def port_survives_a_disconnect() -> object:
    found = []
    for host in ("", "127.0.0.2"):
        port, first, second = own_port(), listening(host="127.0.0.1"), listening(host="127.0.0.1")
        client = bound(host, port)
        client.connect(first.getsockname())
        found += [disconnect(client), client.getsockname()[0], client.getsockname()[1] == port, can_bind(host, port)]
        client.connect(second.getsockname())
        found += [client.getsockname()[0], client.getsockname()[1] == port, talks(client, second)]
    return found


@scene
def bound_socket_reserves_a_port_that_connections_have_used() -> object:
    port = own_port()
    with bound(HOST, port, SO_REUSEADDR) as server:
        server.listen()
        client = socket.create_connection((HOST, port))
        server.accept()[0].close()
        client.close()
    with bound(HOST, port, SO_REUSEADDR):
        return can_bind(HOST, port)


if __name__ == "__main__":
    main()
