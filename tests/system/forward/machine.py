"""Clients and servers that are not under AppSwitch, and the checks that apply to every kind of forwarder."""

import os
import socket

import pytest

from appswitch.linux.sockets.tcp import reset
from support.modes import ORDINARY
from support.program import DEADLINE, wait_until


def connect(host, port, address="127.0.0.1", user=ORDINARY):
    """Connect to the loopback of a host, with a socket that belongs to `user`."""
    sock = host.namespace.call(lambda: socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET))
    os.fchown(sock.fileno(), user.uid, user.gid)
    sock.settimeout(DEADLINE)
    try:
        sock.connect((address, port))
    except OSError:
        sock.close()
        raise
    return sock


def greeting(host, port, address="127.0.0.1", user=ORDINARY):
    """Return all that the server sends, or "reset"."""
    try:
        with connect(host, port, address, user) as sock, sock.makefile() as file:
            return file.read()
    except ConnectionResetError:
        return "reset"


def listen(namespace, address, port):
    sock = namespace.call(lambda: socket.create_server((address, port), backlog=4096))
    sock.settimeout(DEADLINE)
    return sock


def await_state(host, name, state):
    """Return the one row of a name, once it has this state."""
    return wait_until(
        lambda: next((row for row in host.services(name) if row["state"] == state), None),
        lambda: f"{name} to be {state}: {host.services(name)}",
    )


def check_tcp_behaviour(host, port, server):
    """Check that half-closes and resets pass between a port of the host and the `listener` of an actor."""
    with connect(host, port) as client:
        client.sendall(b"question")
        client.shutdown(socket.SHUT_WR)
        server("sock = take(listener)[0]")
        assert server("b''.join(iter(lambda: sock.recv(99), b'')).decode()") == "question"
        server("sock.sendall(b'half'); sock.setsockopt(SOL_SOCKET, SO_LINGER, struct.pack('ii', 1, 0)); sock.close()")
        assert client.recv(4) == b"half"
        with pytest.raises(ConnectionResetError):
            client.recv(1)
    with connect(host, port) as client:
        server("sock = take(listener)[0]")
        reset(client)
    assert server("outcome_of(lambda: sock.recv(1).decode())") == "ECONNRESET"
