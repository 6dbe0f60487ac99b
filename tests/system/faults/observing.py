"""What an actor needs to report everything that the two sides of a connection can see."""

# ruff: noqa: F821  (the actor has the other names)

import errno
import select
import threading


def report_clients(name, port, address):
    """Answer each request with the server's name, its own address, and the client's."""
    listener = listen(port, address, only6=0 if address == "::" else None, backlog=128)

    def answer(sock, peer):
        with sock:
            if outcome_of(lambda: sock.recv(100)):
                outcome_of(lambda: sock.send(f"{name} at {sock.getsockname()[:2]} sees {peer[0]}".encode()))

    def accept():
        while True:
            threading.Thread(target=answer, args=listener.accept(), daemon=True).start()

    threading.Thread(target=accept, daemon=True).start()


def observe(host, port, form, is_blocking, is_bound):
    """Connect, and return the error's name, or else the answer and the client's view of both addresses."""
    try:
        address = _in_form(gethostbyname(host), form)
    except gaierror:
        return "unknown name"
    with socket(family_of(address)) as sock:
        if is_bound:
            sock.bind(("127.0.0.9" if address.startswith("127.") else "", 0))
        sock.setblocking(is_blocking)
        if (code := sock.connect_ex((address, port))) == errno.EINPROGRESS:
            assert select.select([], [sock], [], 60)[1], "the connect did not end"
            code = sock.getsockopt(SOL_SOCKET, SO_ERROR)
        if code:
            return errno.errorcode[code]
        return outcome_of(lambda: [sock.getsockname()[0], sock.getpeername()[:2], _exchange(sock, host)])


def _in_form(address, form):
    if form == "IPv6" and address.startswith("127."):
        return "::1"
    if form == "IPv6" and address.startswith("100."):
        return f"fd61:7070:7377:6974:6368::{address}"
    return address if form == "IPv4" else f"::ffff:{address}"


def _exchange(sock, host):
    sock.settimeout(60)
    sock.send(f"GET / HTTP/1.1\r\nHost: {host}\r\n\r\n".encode())
    return sock.recv(200).decode().partition("\r")[0]
