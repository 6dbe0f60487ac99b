"""A cluster with an edge: two gateways, two inner hosts, and an outside machine that only the gateways reach."""

import errno
import socket
import threading
from contextlib import contextmanager, suppress

from appswitch.cluster import token
from support.hosts import Hosts
from support.program import DEADLINE, wait_until
from system.secure.using import ring

OUTSIDE4, OUTSIDE6, BALANCER = "10.78.0.5", "fd78::5", "10.78.0.50"
GATEWAY = ("--gateway", "eth1", "--egress-gateway", "--resolver", OUTSIDE4)

#: For actors: `serve(port, word)` tells each client of TCP and UDP the word and its address; TCP then echoes.
SERVE = """
def serve(port, word="", host="::"):
    listener, udp = listen(port, host, backlog=1024), socket(family_of(host), SOCK_DGRAM)
    udp.bind((host, port))
    told = lambda peer: f"{word} {peer[0].removeprefix('::ffff:')} {peer[1]}".encode()
    behind = lambda work, *args: threading.Thread(target=outcome_of, args=[lambda: work(*args)], daemon=True).start()
    def echo(sock, peer):
        with sock:
            sock.sendall(told(peer) if peer == sock.getpeername() else b"accept() and getpeername() differ")
            while data := sock.recv(65536):
                sock.sendall(data)
    def accept():
        while True:
            behind(echo, *listener.accept())
    def answer():
        while True:
            peer = udp.recvfrom(65536)[1]
            udp.sendto(told(peer), peer)
    behind(accept), behind(answer)

def by_udp(host, port):
    with socket(family_of(host), SOCK_DGRAM) as sock:
        sock.connect((host, port))
        for _ in range(60):
            sock.send(b"?")
            if select.select([sock], [], [], 1)[0]:
                return sock.recv(100).decode()
"""


class Edge(Hosts):
    """The outside is 10.78.0.0/24 and fd78::/64, on the gateways' `eth1`."""

    def __init__(self, command, **keywords):
        super().__init__(5, command, networks=2, **keywords)
        self.g1, self.g2, self.a, self.b, outside = self
        self.outside = outside.namespace
        self.outside.ip("link del eth0")
        self.outside.ip(f"address add {BALANCER}/24 dev eth1")
        for inner in (self.a, self.b):
            inner.namespace.ip("link del eth1")

    def begin(self, **options):
        """Start these hosts, each with its options; the first begins the cluster."""
        first, *others = options
        getattr(self, first).up("--node-interface", "eth0", "--node-name", first, *options[first])
        self.token = getattr(self, first).token()
        self.at_once(lambda name: self.join(name, *options[name]), others)
        gateways = sum(bool({"--gateway", "--egress-gateway"} & set(words)) for words in options.values())
        for name in options:
            self.await_gateways(getattr(self, name), gateways)

    def join(self, name, *options):
        getattr(self, name).up("--join", self.token, "--node-name", name, *options)

    def secret(self):
        """Return the cluster's key, which the token of a secure cluster lacks."""
        return ring(self.g1).secret if self.g1.tunnels() else token.decode(self.token).secret

    def await_gateways(self, host, count):
        wait_until(lambda: sum(bool(row["gateway"]) for row in host.members()) == count, lambda: str(host.members()))

    def new_socket(self, address, kind=socket.SOCK_STREAM):
        """One of the outside machine's, of this address's family."""
        made = self.outside.call(lambda: socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, kind))
        made.settimeout(DEADLINE)
        return made

    def connect(self, port, address="10.78.0.1", kind=socket.SOCK_STREAM, source=None):
        sock = self.new_socket(address, kind)
        try:
            if source:
                sock.bind((source, 0))
            sock.connect((address, port))
        except OSError:
            sock.close()
            raise
        return sock

    def word(self, port, address="10.78.0.1", kind=socket.SOCK_STREAM, source=None):
        """What `serve` says to a client from outside, whose address it must have seen; or the name of the error."""
        try:
            with self.connect(port, address, kind, source) as sock:
                if kind == socket.SOCK_DGRAM:
                    sock.settimeout(1)
                    sock.send(b"?")
                said, *seen = sock.recv(100).decode().split(" ")
                assert not said or seen == list(map(str, sock.getsockname()[:2]))
                return said
        except OSError as error:
            return errno.errorcode.get(error.errno, "silence")

    def await_word(self, wanted, *where, **how):
        wait_until(lambda: self.word(*where, **how) == wanted, lambda: f"{wanted}, not {self.word(*where, **how)}")

    @contextmanager
    def server(self, address, port, kind=socket.SOCK_STREAM, answer=lambda said, peer: peer[0].encode()):
        """One outside. It tells each client its address, unless `answer` says something else."""

        def serve():
            with suppress(OSError, TypeError):  # shut down
                while kind == socket.SOCK_STREAM:
                    client, peer = sock.accept()
                    with client, suppress(OSError):
                        client.sendall(answer(b"", peer))
                while (heard := sock.recvfrom(65536))[1]:
                    sock.sendto(answer(*heard), heard[1])

        with self.new_socket(address, kind) as sock:
            sock.settimeout(None)
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            sock.bind((address, port))
            if kind == socket.SOCK_STREAM:
                sock.listen()
            thread = threading.Thread(target=serve)
            thread.start()
            try:
                yield
            finally:
                with suppress(OSError):
                    sock.shutdown(socket.SHUT_RDWR)
                thread.join()


def exposed(port, at="gateways"):
    return ["--expose", f"{port}:80", "--expose", f"{port}:80/udp", "--at", at]


def await_open(host, ingress, egress):
    """Wait until its gateways carry so many connections."""

    def counts():
        return host.ask("status")["gateway_connections"]

    wait_until(lambda: counts() == {"ingress": ingress, "egress": egress}, lambda: f"{ingress, egress}, not {counts()}")


def echoes(sock):
    sock.sendall(b"still")
    return sock.recv(5) == b"still"
