"""Requests a page from ADDRESS PORT on a new connection every 5 ms, until standard input closes.

It prints "ready" after the first answer. At the end it prints how often each outcome occurred from then on, as JSON.
"""

import errno
import json
import select
import socket
import struct
import sys
import time

INTERVAL = 0.005
TIMEOUT = struct.pack("qq", 5, 0)


def request(address):
    try:
        with socket.socket() as sock:
            for option in (socket.SO_SNDTIMEO, socket.SO_RCVTIMEO):
                sock.setsockopt(socket.SOL_SOCKET, option, TIMEOUT)
            sock.connect(address)
            sock.sendall(b"GET / HTTP/1.0\r\n\r\n")
            return "ok" if sock.recv(999)[9:12] == b"200" else "no answer"
    except OSError as error:
        return errno.errorcode[error.errno]


def main():
    address, outcomes = (sys.argv[1], int(sys.argv[2])), {}
    while not select.select([sys.stdin], [], [], INTERVAL - time.monotonic() % INTERVAL)[0]:
        outcome = request(address)
        if outcome == "ok" and not outcomes:
            print("ready", flush=True)
        if outcome == "ok" or outcomes:
            outcomes[outcome] = outcomes.get(outcome, 0) + 1
    print(json.dumps(outcomes))


main()
