"""The names and servers of these tests. Every address echoes at ports 7 and 8, so only the switch can deny it."""

import contextlib

import pytest

from support import modes
from support.internet import Internet

GIT4, GIT6, CDN, EVIL, LISTED = "192.0.2.1", "2001:db8::1", "192.0.2.2", "192.0.2.66", "203.0.113.9"
PRIVATE, LINK_LOCAL, OTHER_DNS = "10.9.0.1", "169.254.7.7", "198.51.100.54"
RECORDS = {
    "git.test": [GIT4, GIT6],
    "six.test": [GIT6],
    "www.site.test": ["edge.cdn.test"],
    "edge.cdn.test": ["node.cdn.test"],
    "node.cdn.test": [CDN],
    "shared.test": [CDN],
    "site.test": [EVIL],
    "evil.test": [EVIL],
    "db.site.test": [PRIVATE],
    "wiki.corp.test": [GIT4],
    "local.test": [LINK_LOCAL],
}
#: The outcomes of `reach`, by TCP and by UDP.
OPEN, DENIED, UNKNOWN = ["ok", "ok"], ["EACCES", "denied"], ["unknown", "unknown"]

HELPERS = r"""
import socket

def echoes(sock):
    try:
        sock.send(b"x")
        return "ok" if sock.recv(1) == b"x" else "closed"
    except OSError as error:  # the ICMP error for a denial differs between the families
        return "denied" if error.errno in (errno.EHOSTUNREACH, errno.EACCES) else repr(error)

def connected(host, port, kind=socket.SOCK_STREAM):
    family, *_, address = socket.getaddrinfo(host, port, type=kind)[0]
    sock = socket.socket(family, kind)
    sock.settimeout(30)
    sock.connect(address)
    return sock

def reach(host, port=7):
    def attempt(kind):
        try:
            with connected(host, port, kind) as sock:
                return echoes(sock)
        except socket.gaierror as error:
            return "unknown" if error.errno == socket.EAI_NONAME else repr(error)
        except OSError as error:
            return errno.errorcode.get(error.errno, repr(error))
    return [attempt(socket.SOCK_STREAM), attempt(socket.SOCK_DGRAM)]

def question(labels, qtype=1, qclass=1):
    name = b"".join(bytes([len(label)]) + label.encode() for label in labels)
    return struct.pack("!6H", 1, 0x100, 1, 0, 0, 0) + name + struct.pack("!BHH", 0, qtype, qclass)

def look_up_all(names):
    with connected("127.0.0.1", 53) as sock, sock.makefile("rb") as answers:
        sock.sendall(b"".join(struct.pack("!H", len(query)) + query for query in map(question, names)))
        for _ in names:
            assert answers.read(int.from_bytes(answers.read(2), "big"))[3] & 15 == 0

def is_echoed(server, tcp, flags=0x100):
    query = struct.pack("!HH", 1, flags) + question(["git", "test"])[4:]
    query = struct.pack("!H", len(query)) + query if tcp else query
    with connected(server, 53, socket.SOCK_STREAM if tcp else socket.SOCK_DGRAM) as sock:
        sock.send(query)
        return sock.recv(4096) == query

def rcode(name, server="127.0.0.1", tcp=False, qtype=1, qclass=1):
    query = question(name.split(".") if isinstance(name, str) else name, qtype, qclass)
    with connected(server, 53, socket.SOCK_STREAM if tcp else socket.SOCK_DGRAM) as sock:
        sock.send(struct.pack("!H", len(query)) + query if tcp else query)
        return sock.recv(4096)[5 if tcp else 3] & 15
"""


@contextlib.contextmanager
def world(command, count=1, **keywords):
    if modes.MYSELF.uid != 0:
        pytest.skip("network namespaces for hosts need root")
    with contextlib.closing(Internet(command, count, **keywords)) as internet:
        internet.records |= RECORDS
        for address in (GIT4, GIT6, CDN, EVIL, PRIVATE, LISTED, LINK_LOCAL):
            internet.serve(address, 7, 8)
        internet.serve_dns(OTHER_DNS)
        yield internet


def denials(host, client):
    """Return the rule of each of a client's denials, by destination and port."""
    return {(row["destination"], row["port"]): row["rule"] for row in host.ask("denials") if row["client"] == client}
