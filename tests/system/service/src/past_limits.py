"""For an actor: ordinary traffic whose results must not depend on the size of any table."""

import threading
from concurrent.futures import ThreadPoolExecutor
from select import EPOLLOUT, epoll
from socket import IPPROTO_TCP, SOCK_DGRAM, TCP_KEEPCNT, gethostbyname, socket

from __main__ import TIMEOUT, call, greet, listen, outcome_of, read_all, take


def serve(name, ports):
    """Answer with the name and the port, over TCP and UDP."""

    def answer(sock, text):
        while True:
            sock.sendto(text.encode(), sock.recvfrom(1)[1])

    for port in ports:
        greet(listen(port), f"{name}:{port}")
        sock = socket(type=SOCK_DGRAM)
        sock.bind(("", port))
        threading.Thread(target=answer, args=[sock, f"{name}:{port}"], daemon=True).start()


def over_tcp(name, port):
    with socket() as sock, epoll() as events:
        events.register(sock, EPOLLOUT)
        sock.settimeout(TIMEOUT)
        sock.connect((gethostbyname(name), port))
        assert events.poll(TIMEOUT)
        sock.setsockopt(IPPROTO_TCP, TCP_KEEPCNT, port)
        assert sock.getsockopt(IPPROTO_TCP, TCP_KEEPCNT) == port
        return read_all(sock)


def over_udp(name, port):
    with socket(type=SOCK_DGRAM) as sock:
        sock.settimeout(TIMEOUT)
        sock.connect((name, port))
        sock.send(b"?")
        return sock.recv(100).decode()


def visit(ask, services):
    with ThreadPoolExecutor(4) as pool:
        return list(pool.map(lambda service: outcome_of(lambda: ask(*service)), services))


def tell_ports(listener):
    """In a thread, send each client the port that it appears to have."""

    def accept():
        while True:
            sock, client = take(listener)
            with sock:
                sock.sendall(b"%d" % client[1])

    threading.Thread(target=accept, daemon=True).start()


def visible_ports(host, count):
    ports = []
    for _ in range(count):
        with call(host, 80) as sock:
            ports.append(int(read_all(sock)))
    return ports
