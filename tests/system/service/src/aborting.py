"""For an actor: aborts a connection with connect(AF_UNSPEC) while another thread uses it, as .NET does."""

import ctypes
import select
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from __main__ import TIMEOUT, outcome_of

USES = {
    "nothing": lambda sock: None,
    "recv": lambda sock: sock.recv(1).decode(),
    "send": lambda sock: sock.sendall(bytes(50 << 20)),
    "select": lambda sock: bool(select.select([sock], [], [])),
}


def abort_during(use, sock):
    """Send half a reply and abort. Return the result of the other thread's call."""
    sock.settimeout(None)
    sock.sendall(b"half")
    pool = ThreadPoolExecutor(1)
    current_call = Path(f"/proc/self/task/{pool.submit(threading.get_native_id).result()}/syscall")
    result = pool.submit(outcome_of, lambda: USES[use](sock))
    first_argument = hex(sock.fileno() + (use == "select"))
    while not result.done() and current_call.read_text().split()[1:2] != [first_argument]:
        time.sleep(0.001)
    assert ctypes.CDLL(None).connect(sock.fileno(), bytes(16), 16) == 0
    return result.result(TIMEOUT)
