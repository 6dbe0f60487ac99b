"""A socket that several processes have before one of them listens on it."""

import os
import socket

from scene import HOST, LIMIT, Child, listening, main, own_port, poll, receive_fds, scene, send_fds, told


def bound(family: int = socket.AF_INET, host: str = HOST) -> socket.socket:
    server = socket.socket(family)
    server.bind((host, own_port()))
    return server


def greet(server: socket.socket) -> int:
    return server.accept()[0].send(b"hello")


@scene
def a_client_waits_between_two_children() -> object:
    def heard(server: socket.socket) -> bytes:
        Child(server.listen).answer()
        client = socket.create_connection(server.getsockname()[:2])
        Child(lambda: server.listen() or greet(server)).answer()
        return client.recv(9)

    return heard(bound()), heard(bound(socket.AF_INET6, "::1"))


@scene
def the_parent_polls_and_accepts_after_its_child() -> object:
    server = bound()
    Child(server.listen).answer()
    before = poll(server)
    client = socket.create_connection(server.getsockname())
    return before, poll(server, LIMIT), greet(server), client.recv(9), poll(server)


@scene
def the_next_child_does_not_block() -> object:
    server = bound()
    Child(server.listen).answer()
    server.setblocking(False)
    return Child(lambda: server.listen() or told(server.accept)).answer()


@scene
def clients_are_refused_after_the_last_close() -> object:
    server = bound()
    address = server.getsockname()
    Child(server.listen).answer()
    server.close()
    return told(socket.create_connection, address)


@scene
def the_port_is_taken_until_the_last_close() -> object:
    server = bound()
    _, port = server.getsockname()
    Child(server.listen).answer()
    moved = os.dup(server.fileno())
    server.close()
    before = told(listening, port=port)
    os.close(moved)
    return before, told(lambda: listening(port=port).close())


@scene
def a_child_accepts_after_its_parent_has_listened_and_closed() -> object:
    server = bound()
    address = server.getsockname()
    ours, theirs = socket.socketpair()
    child = Child(lambda: theirs.recv(1) and greet(server))
    server.listen()
    server.close()
    client = socket.create_connection(address)
    ours.send(b"x")
    return child.answer(), client.recv(9), told(socket.create_connection, address)


@scene
def the_socket_is_sent_to_the_process_that_listens() -> object:
    ours, theirs = socket.socketpair()
    child = Child(lambda: receive_fds(theirs, 1)[0].listen())
    server = bound()
    send_fds(ours, server)
    child.answer()
    client = socket.create_connection(server.getsockname())
    return greet(server), client.recv(9)


@scene
def the_port_stays_taken_when_every_holder_has_listened() -> object:
    server = bound()
    _, port = server.getsockname()
    Child(server.listen).answer()
    server.listen()
    return told(listening, port=port)


if __name__ == "__main__":
    main()
