"""For an actor: a server that repeats each request with its sender's address, and clients that check each reply."""

import os
import threading
import time
from collections import Counter
from contextlib import ExitStack, suppress
from socket import SOCK_DGRAM, SOCK_STREAM, create_server, socket

PORT = 80
#: So many requests are under way together, because a reply can only go astray if another socket is open.
BATCH = 25
KINDS = {"udp": SOCK_DGRAM, "tcp": SOCK_STREAM}


def serve():
    listener, datagrams = create_server(("", PORT), backlog=1024), socket(type=SOCK_DGRAM)
    datagrams.bind(("", PORT))
    for sock in (listener, datagrams):
        sock.settimeout(None)
    threading.Thread(target=answer_datagrams, args=[datagrams], daemon=True).start()
    for _ in range(4):  # a client that is cut off before its request occupies one
        threading.Thread(target=answer_connections, args=[listener], daemon=True).start()


def reply_to(request, sender):
    return b"%s %s %d" % (request, sender[0].encode(), sender[1])


def answer_datagrams(sock):
    while True:
        request, sender = sock.recvfrom(100)
        sock.sendto(reply_to(request, sender), sender)


def answer_connections(listener):
    while True:
        sock, sender = listener.accept()
        with sock, suppress(OSError):
            sock.settimeout(60)
            sock.send(reply_to(sock.recv(100), sender))


def open_client(server, kind, timeout):
    sock = socket(type=KINDS[kind])
    sock.settimeout(timeout)
    sock.connect((server, PORT))
    return sock


def send_request(sock):
    request = os.urandom(8).hex()
    sock.send(request.encode())
    return request


def check_reply(sock, request):
    """Receive the reply to `request`, and return the port that the server has seen."""
    reply = sock.recv(100).decode().split()
    if not reply:
        raise ConnectionAbortedError
    assert reply[:2] == [request, sock.getsockname()[0]], f"wrong reply to {request} at {sock}: {reply}"
    return int(reply[2])


def visible_ports(sockets):
    requests = [send_request(sock) for sock in sockets]
    return list(map(check_reply, sockets, requests))


def exchange(server, count, timeout):
    """Use new sockets until `count` of each kind have had their reply. Return the numbers of replies and errors."""
    outcomes = Counter()
    # These stay open, or the kernel could give the port and its late reply to another socket.
    with ExitStack() as unanswered:
        while kinds := [kind for kind in KINDS if outcomes[kind] < count]:
            for kind in kinds:
                waiting = {}
                try:
                    for _ in range(min(BATCH, count - outcomes[kind])):
                        sock = open_client(server, kind, timeout)
                        waiting[sock] = send_request(sock)
                    for sock, request in waiting.items():
                        check_reply(sock, request)
                        sock.close()
                        outcomes[kind] += 1
                except OSError as error:
                    outcomes[f"{kind}: {error!r}"] += 1
                    for sock in waiting:
                        unanswered.enter_context(sock)
                    time.sleep(1)
    return outcomes
