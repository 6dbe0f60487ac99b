"""Usage: server.py BEHAVIOUR. Serves several protocols, each at its usual port, in one of four ways.

page       reads the request, replies and closes
download   does the same with a long HTTP body
full       sends a refusal and closes without reading
too-large  reads the head of an HTTP request, sends 413 and closes without reading the body
"""

import contextlib
import socket
import sys
import threading

PAGE = b"served-page"
LINES = 16_000


def http(status: str, body: bytes) -> bytes:
    head = f"HTTP/1.1 {status}\r\nContent-Type: text/plain\r\nContent-Length: {len(body)}\r\nConnection: close\r\n\r\n"
    return head.encode() + body


def ldap(result: int, text: bytes) -> bytes:
    """Return a BindResponse to message 1 (RFC 4511, 4.2.2)."""
    response = bytes([0x0A, 1, result, 4, 0, 4, len(text)]) + text
    return bytes([0x30, len(response) + 5, 2, 1, 1, 0x61, len(response)]) + response


def mysql(text: bytes) -> bytes:
    """Return an error packet with the code 1040, which a server may send in place of its greeting."""
    return bytes([len(text) + 3, 0, 0, 0, 0xFF, 0x10, 4]) + text


#: The reply and the refusal of each port. A reply need not be a success: the client only has to show that it arrived.
REPLIES = {
    22: (PAGE + b"\r\n", b"503 full\r\n"),
    389: (ldap(49, PAGE), ldap(51, b"503 full")),
    1883: (b"\x20\x02\x00\x05", b"\x20\x02\x00\x03"),
    3306: (mysql(PAGE), mysql(b"503 full")),
    6379: (b"+" + PAGE + b"\r\n", b"-ERR 503 full\r\n"),
    80: (http("200 OK", PAGE + b"\n"), http("503 Service Unavailable", b"503 full\n")),
}
DOWNLOAD = http("200 OK", (PAGE.ljust(999, b".") + b"\n") * LINES)


def read_request(client: socket.socket, port: int) -> None:
    if port == 3306:  # the server speaks first
        return
    request = client.recv(4096)
    while port == 80 and b"\r\n\r\n" not in request and (more := client.recv(4096)):
        request += more


def answer(client: socket.socket, port: int, behaviour: str) -> None:
    reply, refusal = REPLIES[port]
    replies = {"page": reply, "download": DOWNLOAD, "full": refusal, "too-large": http("413 Too Large", b"413\n")}
    with client, contextlib.suppress(OSError):
        if behaviour != "full":
            read_request(client, port)
        client.sendall(replies[behaviour])


def serve(listener: socket.socket, port: int, behaviour: str) -> None:
    while True:
        client = listener.accept()[0]
        if behaviour == "full":
            answer(client, port, behaviour)
        else:
            threading.Thread(target=answer, args=(client, port, behaviour)).start()


for port in REPLIES:
    threading.Thread(target=serve, args=(socket.create_server(("", port)), port, sys.argv[1])).start()
