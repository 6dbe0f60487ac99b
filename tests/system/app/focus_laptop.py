"""A host with applications of src/focus_server.py, and raw clients of the machine's localhost."""

import os
import shutil
import socket
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from support import modes
from support.client_hello import client_hello
from support.hosts import Host
from support.program import DEADLINE


class Laptop:
    """A host with an ordinary user's applications, and clients on it."""

    def __init__(self, host, folder_on, python, stack):
        self.host, self._folder_on, self._stack = host, folder_on, stack
        self.server = f"{python} -S {shutil.copy(Path(__file__).parent / 'src/focus_server.py', host.base)}"

    def folder(self, name, text):
        return self._folder_on(self.host, name, text and text.replace("SERVER", self.server))

    def connect(self, port, address="127.0.0.1", uid=modes.ORDINARY.uid):
        def connect():
            sock = self._stack.enter_context(socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET))
            os.fchown(sock.fileno(), uid, -1)
            sock.settimeout(DEADLINE)
            sock.connect((address, port))
            return sock

        return self.host.namespace.call(connect)

    def say(self, port, data, **keywords):
        """The first answer, or the name of the error."""
        try:
            with self.connect(port, **keywords) as sock:
                sock.sendall(data)
                return sock.recv(65536).decode()
        except ConnectionError as error:
            return type(error).__name__

    def tls(self, name, **keywords):
        """The copy that gets a ClientHello in two segments, or else the refusal."""
        with self.connect(3001, **keywords) as sock:
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            sock.sendall((hello := client_hello(name))[:50])
            self.get()  # lets the switch see the first segment alone
            sock.sendall(hello[50:])
            return sock.recv(65536).split()[0]

    def get(self, host="localhost", port=3000, **keywords):
        with self.connect(port, **keywords) as sock:
            return get(sock, host)


def get(sock, host="localhost", path="/"):
    """The body of a successful response, or else the status."""
    sock.sendall(f"GET {path} HTTP/1.1\r\nHost: {host}\r\n\r\n".encode())
    head, _, body = sock.recv(65536).decode().partition("\r\n\r\n")
    return body if " 200 " in head else int(head.split()[1])


@pytest.fixture
def hosts():
    """Closes the hosts, after the folders on them."""
    with ExitStack() as stack:
        yield stack


@pytest.fixture
def new_laptop(hosts, folder_on, python, appswitch_command):
    if modes.MYSELF.uid != 0:
        pytest.skip("network namespaces for hosts need root")
    return lambda mode: Laptop(hosts.enter_context(closing(Host(1, mode, appswitch_command))), folder_on, python, hosts)
