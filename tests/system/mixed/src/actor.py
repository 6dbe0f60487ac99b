"""A server that answers with its identity over TCP and UDP, and a client that makes probes on request.

Usage: actor.py FOLDER ID ADDRESS PORT. Requests and replies are lines of JSON in the FIFOs ID.requests and ID.replies,
which work while the switch does not. Health checks fail while the file ID.unhealthy exists.
"""

import errno
import itertools
import json
import os
import select
import socket
import sys
import threading
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, suppress

FOLDER, ID, ADDRESS, PORT = sys.argv[1:]
TIMED_OUT = {"error": "ETIMEDOUT"}
SOCKET_TYPES = {"tcp": socket.SOCK_STREAM, "udp": socket.SOCK_DGRAM}


def answer(request, peer):
    return json.dumps({"server": ID, "peer": peer[0], "nonce": request.decode().strip()}).encode() + b"\n"


def serve_connection(sock, peer):
    with suppress(OSError), sock, sock.makefile("rb") as lines:
        for line in lines:
            if line == b"\r\n":  # the end of a health check's request
                status = 500 if os.path.exists(f"{FOLDER}/{ID}.unhealthy") else 200
                sock.sendall(b"HTTP/1.0 %d Health\r\nContent-Length: 0\r\n\r\n" % status)
            elif not line.endswith(b"\r\n"):
                sock.sendall(answer(line, peer))


class Server:
    def __init__(self):
        family = socket.AF_INET6 if ":" in ADDRESS else socket.AF_INET
        self._listener = socket.create_server((ADDRESS, int(PORT)), family=family)
        self._listener.setblocking(False)
        self._datagrams = socket.socket(family, socket.SOCK_DGRAM)
        self._datagrams.bind((ADDRESS, int(PORT)))
        self._stop = os.eventfd(0)
        self._thread = threading.Thread(target=self._serve, daemon=True)
        self._thread.start()

    def _serve(self):
        while self._stop not in (ready := select.select([self._listener, self._datagrams, self._stop], [], [])[0]):
            with suppress(OSError):
                if self._datagrams in ready:
                    request, peer = self._datagrams.recvfrom(1000)
                    self._datagrams.sendto(answer(request, peer), peer)
                else:
                    threading.Thread(target=serve_connection, args=self._listener.accept(), daemon=True).start()

    def close(self):
        """Close the ports, but not the accepted connections."""
        os.eventfd_write(self._stop, 1)
        self._thread.join()
        self._listener.close()
        self._datagrams.close()
        os.close(self._stop)


def exchange(sock, timeout):
    """Send a request, and return its answer. Late answers to earlier requests are skipped."""
    nonce = os.urandom(8).hex()
    sock.settimeout(timeout)
    sock.sendall(f"{nonce}\n".encode())
    with sock.makefile("rb") as lines:
        for line in lines:
            if nonce.encode() in line:
                return json.loads(line)
    return {"error": "EOF"}


def look_up(name):
    return sorted({entry[4][0] for entry in socket.getaddrinfo(name, None)})


def outcome_of(function, *arguments):
    try:
        return function(*arguments)
    except TimeoutError:
        return TIMED_OUT
    except OSError as error:
        return {"error": errno.errorcode.get(error.errno, str(error))}


class Actor:
    """Each public method is a request."""

    def __init__(self):
        self._server = Server()
        self._pool = ThreadPoolExecutor(64)
        self._sockets = {}
        self._numbers = itertools.count()

    def listen(self, is_on):
        if is_on:
            self._server = Server()
        else:
            self._server.close()

    def probe(self, destinations, timeout):
        """Try all destinations at once. A socket that gets an answer stays open, and the outcome has its number."""
        futures = [self._pool.submit(outcome_of, self._probe, *destination, timeout) for destination in destinations]
        wait(futures, timeout)  # a socket's timeout limits neither a lookup nor a trapped call
        return [future.result() if future.done() else TIMED_OUT for future in futures]

    def reuse(self, numbers, timeout):
        return list(self._pool.map(lambda number: outcome_of(exchange, self._sockets[number], timeout), numbers))

    def keep_only(self, numbers):
        for number in set(self._sockets) - set(numbers):
            self._sockets.pop(number).close()

    def _probe(self, protocol, name, port, timeout):
        if protocol == "dns":
            return {"addresses": look_up(name), "of_service": look_up(name.removeprefix("instances."))}
        family, kind, _, _, address = socket.getaddrinfo(name, port, type=SOCKET_TYPES[protocol])[0]
        with ExitStack() as on_failure:
            sock = on_failure.enter_context(socket.socket(family, kind))
            sock.settimeout(timeout)
            sock.connect(address)
            outcome = exchange(sock, timeout)
            if "server" in outcome:
                outcome |= {"source": sock.getsockname()[0], "socket": next(self._numbers)}
                self._sockets[outcome["socket"]] = sock
                on_failure.pop_all()
            return outcome


def main():
    try:
        actor = Actor()
    except OSError as error:
        sys.exit(f"cannot listen: {error}")
    with open(f"{FOLDER}/{ID}.requests") as requests, open(f"{FOLDER}/{ID}.replies", "w") as replies:
        print(os.getpid(), file=replies, flush=True)
        for method, *arguments in map(json.loads, requests):
            print(json.dumps(getattr(actor, method)(*arguments)), file=replies, flush=True)


main()
