"""For an actor: a web server that tells its name and its client's address, and clients of links."""

import threading
from socket import create_connection

#: The first line of each request that `serve` has got.
first_lines = []


def serve(listener, name):
    def answer(sock, peer):
        with sock:
            if data := sock.recv(65536):
                first_lines.append(data.partition(b"\r\n")[0])
                sock.sendall(f"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n{name} {peer}".encode())

    def loop():
        while True:
            sock, address = listener.accept()
            threading.Thread(target=answer, args=(sock, address[0]), daemon=True).start()

    threading.Thread(target=loop, daemon=True).start()


def request(sock, host):
    """Return the body of a successful response, or else its status."""
    with sock:
        sock.sendall(f"GET / HTTP/1.1\r\nHost: {host}\r\n\r\n".encode())
        head, _, body = sock.makefile(newline="").read().partition("\r\n\r\n")
    return body if " 200 " in head else head.split()[1]


def visit(host, port, address=None):
    """Return who answers. With `address`, the host is not looked up."""
    return request(create_connection((address or host, port), 60), f"{host}:{port}").split()[0]
