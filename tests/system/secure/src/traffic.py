"""For an actor: steady TCP, UDP and DNS traffic with a marker, and transfers of 100 kB."""

import socket as net
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress

PORT, SIZE, TIMEOUT_SECONDS = 80, 100_000, 0.3
#: Seconds between two rounds of any stream, so that the load does not grow with the number of streams.
INTERVAL = 0.1
#: A stream waits this long for a server's answer, and then as long again as that took, so that a slow server keeps up.
ANSWER_TIMEOUT = 5
streams = {}


def await_answer(sock):
    """Return the seconds until a socket has received something, or has failed."""
    began = time.monotonic()
    with suppress(OSError):
        sock.settimeout(ANSWER_TIMEOUT)
        sock.recv(SIZE)
    return time.monotonic() - began


def stream(target, marker, stopping):
    """Use new sockets in each round, and two that are kept for as long as they work."""
    kept, delay = {}, 0
    with ExitStack() as opened:
        while not stopping.wait(INTERVAL * len(streams) + delay):
            delay = 0
            for kind in (net.SOCK_STREAM, net.SOCK_DGRAM):
                with suppress(OSError), net.socket(type=kind) as sock:
                    sock.settimeout(TIMEOUT_SECONDS)
                    sock.connect((target, PORT))
                    sock.send(marker)
                    if kind not in kept:
                        kept[kind] = opened.enter_context(sock.dup())
                    elif kind == net.SOCK_STREAM:
                        delay = await_answer(sock)
            with suppress(OSError), net.socket(type=net.SOCK_DGRAM) as sock:
                sock.sendto(marker, (target, PORT))
            for kind, sock in list(kept.items()):
                try:
                    sock.send(marker)
                    sock.recv(SIZE)
                except OSError as error:
                    if kind == net.SOCK_STREAM and not isinstance(error, TimeoutError):
                        kept.pop(kind).close()


def start_streams(targets, marker):
    for target in targets:
        stopping = threading.Event()
        thread = threading.Thread(target=stream, args=(target, marker.encode(), stopping), daemon=True)
        streams[target] = thread, stopping
        thread.start()


def stop_streams(targets):
    for thread, stopping in map(streams.pop, targets):
        stopping.set()
        thread.join()


def transfer_all(timeouts, marker):
    """Return the targets that repeat 100 kB. `timeouts` has the timeout of each target."""
    data = (marker.encode() * SIZE)[:SIZE]

    def transfer(target):
        with suppress(OSError), net.socket() as sock:
            sock.settimeout(timeouts[target])
            sock.connect((target, PORT))
            sock.sendall(data)
            with sock.makefile("rb") as file:
                return file.read(SIZE) == data
        return False

    with ThreadPoolExecutor(8) as pool:
        return [target for target, passed in zip(timeouts, pool.map(transfer, timeouts), strict=True) if passed]
