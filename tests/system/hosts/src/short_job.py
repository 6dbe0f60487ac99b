"""A short program that listens, looks up a server of exchanges.py, and checks its reply over each protocol."""

import sys
from _socket import AF_INET, SOCK_DGRAM, SOCK_STREAM, gethostbyname, socket  # `socket` takes longer than the job

server, request = (word.encode() for word in sys.argv[1:])
listener, receiver = socket(), socket(AF_INET, SOCK_DGRAM)
listener.bind(("", 8080))
listener.listen()
receiver.bind(("", 8080))
for kind in (SOCK_STREAM, SOCK_DGRAM):
    sock = socket(AF_INET, kind)
    sock.connect((gethostbyname(server), 80))
    sock.send(request)
    reply = sock.recv(100)
    assert reply.split()[0] == request, f"wrong reply to {request}: {reply}"
