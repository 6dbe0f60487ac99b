"""A small io_uring client, and the attempts that tests make with it. An actor is told this file."""

import ctypes
import errno
import json
import mmap
import os
import select
import signal
import socket
import struct
import threading

SETUP, ENTER, REGISTER = 425, 426, 427
SENDMSG, TIMEOUT, ACCEPT, CONNECT, READ, WRITE, SEND, RECV = 9, 11, 13, 16, 22, 23, 26, 27
SOCKET, URING_CMD, SEND_ZC, SENDMSG_ZC, BIND, LISTEN = 45, 46, 47, 48, 56, 57
REGISTER_BUFFERS, PROBE, RESTRICTIONS, ENABLE_RINGS, RING_FDS = 0, 8, 11, 12, 20
SQE128, ASYNC, MORE, FAST_OPEN = 1 << 10, 1 << 4, 1 << 1, socket.MSG_FASTOPEN
GET_EVENTS, EXTENDED = 1, 1 << 3

ring_libc = ctypes.CDLL(None, use_errno=True)


def system_call(*arguments):
    result = ring_libc.syscall(*[ctypes.c_long(each) if isinstance(each, int) else each for each in arguments])
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result


def result_of(function, *arguments):
    """Return the name of the function's error, or "done"."""
    try:
        function(*arguments)
    except OSError as error:
        return errno.errorcode[error.errno]
    return "done"


def memory(data):
    return ctypes.create_string_buffer(data, len(data))


def raw_address(host, port):
    return memory(struct.pack("=H", socket.AF_INET) + struct.pack("!H4s8x", port, socket.inet_aton(host)))


class Ring:
    """A ring that runs one operation at a time."""

    def __init__(self, flags=0, entries=4, attached=0):
        self.params = memory(bytes(8) + struct.pack("I12xi92x", flags, attached))
        self.fd = system_call(SETUP, entries, self.params)
        self._sq, self._cq = struct.unpack_from("7I", self.params, 40), struct.unpack_from("6I", self.params, 80)
        (entries,) = struct.unpack_from("I", self.params)
        self._rings = mmap.mmap(self.fd, self._sq[6] + 4 * entries)
        self._entries = mmap.mmap(self.fd, entries * (128 if flags & SQE128 else 64), offset=0x10000000)
        self._submitted = self._completed = 0

    def close(self):
        self._rings.close()
        self._entries.close()
        os.close(self.fd)

    def submit(self, operation, fd=-1, buffer=None, length=0, offset=0, flags=0, tail=b"", entry_flags=0):
        address = 0 if buffer is None else ctypes.addressof(buffer)
        entry = struct.pack("BBHiQQIIQ", operation, entry_flags, 0, fd, offset, address, length, flags, 0)
        self._entries[:64] = entry + tail.ljust(24, b"\0")
        self._submitted += 1
        struct.pack_into("I", self._rings, self._sq[1], self._submitted)
        system_call(ENTER, self.fd, 1, 0, 0, 0, 0)

    def result(self):
        result, flags = self._completion()
        if flags & MORE:  # a send without a copy also reports that its buffer is free
            self._completion()
        if result < 0:
            raise OSError(-result, os.strerror(-result))
        return result

    def _completion(self):
        while self._word(self._cq[1]) == self._completed:
            result_of(system_call, ENTER, self.fd, 0, 1, GET_EVENTS, 0, 0)
        slot = self._cq[5] + 16 * (self._completed & self._word(self._cq[2]))
        completion = struct.unpack_from("iI", self._rings, slot + 8)
        self._completed += 1
        struct.pack_into("I", self._rings, self._cq[0], self._completed)
        return completion

    def _word(self, offset):
        return struct.unpack_from("I", self._rings, offset)[0]

    def do(self, *arguments, **keywords):
        self.submit(*arguments, **keywords)
        return self.result()

    def probe(self):
        buffer = memory(bytes(16 + 8 * 256))
        system_call(REGISTER, self.fd, PROBE, buffer, 256)
        return [index for index in range(buffer.raw[1]) if buffer.raw[18 + 8 * index] & 1]

    def refused(self):
        """Return the operations that the kernel's restrictions refuse. The others fail for an invalid personality."""
        with open(os.devnull) as null:
            arguments = null.fileno(), None, 0xFFFF, 0, 0xFFFFFFFF, b"\xff" * 24
            return [each for each in range(128) if result_of(self.do, each, *arguments) == "EACCES"]

    def lock(self, size):
        """Register a buffer, which counts as locked memory."""
        self.locked = mmap.mmap(-1, size)
        address = ctypes.addressof(ctypes.c_char.from_buffer(self.locked))
        system_call(REGISTER, self.fd, REGISTER_BUFFERS, memory(struct.pack("QQ", address, size)), 1)

    def read(self, fd, operation=READ, entry_flags=0):
        buffer = memory(bytes(5))
        count = self.do(operation, fd, buffer, 5, entry_flags=entry_flags)
        return buffer.raw[:count].decode()

    def connect(self, fd, host, port):
        self.do(CONNECT, fd, raw_address(host, port), offset=16)

    def reconnect(self, fd, host, port):
        result_of(self.do, CONNECT, fd, memory(bytes(16)), 0, 16)  # AF_UNSPEC disconnects
        self.connect(fd, host, port)

    def send_to(self, operation, fd, host, port):
        """Send a byte with TCP Fast Open, which connects the socket."""
        address, byte = raw_address(host, port), memory(b"x")
        if operation in (SEND, SEND_ZC):
            return self.do(operation, fd, byte, 1, ctypes.addressof(address), FAST_OPEN, struct.pack("4xH", 16))
        vector = memory(struct.pack("QQ", ctypes.addressof(byte), 1))
        message = memory(struct.pack("QI4xQQ24x", ctypes.addressof(address), 16, ctypes.addressof(vector), 1))
        return self.do(operation, fd, message, 1, flags=FAST_OPEN)

    def accept(self, fd):
        """Return the new descriptor, and the client's address."""
        address, size = memory(bytes(16)), memory(struct.pack("I", 16))
        return self.do(ACCEPT, fd, address, offset=ctypes.addressof(size)), socket.inet_ntoa(address.raw[4:8])


def read_file(ring=None):
    """Return the start of a file, read through a ring by one of the kernel's threads."""
    with open(os.memfd_create("text"), "w") as file:
        print("hello", file=file, flush=True)
        return (ring or Ring()).read(file.fileno(), entry_flags=ASYNC)


def refused_socket(address):
    sock = socket.socket()
    sock.setblocking(False)
    sock.connect_ex(address)
    select.select([], [sock], [])
    return sock


def try_network(ring, target, allowed, closed):
    """Try to reach `target`, and to serve, with new sockets and with those that were used for the other addresses."""
    attempts = {
        "connect": lambda fd: ring.reconnect(fd, *target),
        "send": lambda fd: ring.send_to(SEND, fd, *target),
        "sendmsg": lambda fd: ring.send_to(SENDMSG, fd, *target),
        "send_zc": lambda fd: ring.send_to(SEND_ZC, fd, *target),
        "sendmsg_zc": lambda fd: ring.send_to(SENDMSG_ZC, fd, *target),
        "bind": lambda fd: ring.do(BIND, fd, raw_address("0.0.0.0", 0), offset=16),
        "listen": lambda fd: ring.do(LISTEN, fd, length=1),
        "accept": ring.accept,
        "command": lambda fd: ring.do(URING_CMD, fd),
        "socket": lambda fd: ring.do(SOCKET, socket.AF_INET, offset=socket.SOCK_STREAM),
    }
    results = {name: set() for name in attempts}
    for new_socket in (socket.socket, lambda: socket.create_connection(allowed), lambda: refused_socket(closed)):
        for name, attempt in attempts.items():
            with new_socket() as sock:
                results[name] |= {result_of(attempt, sock.fileno()) for _ in range(2)}  # the first may clear an error
    return {name: sorted(found) for name, found in results.items()}


def in_child(function):
    """Return what the function returns in a forked process."""
    reading, writing = os.pipe()
    if not (child := os.fork()):
        try:
            os.write(writing, json.dumps(function()).encode())
        finally:
            os._exit(0)
    os.close(writing)
    with open(reading) as pipe:
        text = pipe.read()
    os.waitpid(child, 0)
    return json.loads(text)


def in_threads(function, count):
    results = []
    threads = [threading.Thread(target=lambda: results.append(function())) for _ in range(count)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    return results


def under_timer(function, *, restarts):
    """Call the function while a signal arrives more often than the switch can create a ring."""
    signal.signal(signal.SIGALRM, lambda *_: None)
    signal.siginterrupt(signal.SIGALRM, not restarts)
    signal.setitimer(signal.ITIMER_REAL, 0.002, 0.002)
    try:
        return function()
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)


def serve_during_completions(listener, count):
    """Answer clients while timeouts of a ring complete, each of which interrupts this thread."""
    ring = Ring()
    for index in range(count):
        ring.submit(TIMEOUT, buffer=memory(struct.pack("qq", 0, index * 2000)), length=1)
        with listener.accept()[0] as connection:
            connection.send(b"!")
        assert result_of(ring.result) == "ETIME"


def wait_during_ignored_signals(seconds):
    """Wait for a completion that never comes."""
    ring, timeout = Ring(), memory(struct.pack("qq", 0, int(seconds * 1e9)))
    extended = memory(struct.pack("16xQ", ctypes.addressof(timeout)))
    signal.signal(signal.SIGALRM, signal.SIG_IGN)
    signal.setitimer(signal.ITIMER_REAL, 0.02, 0.02)
    try:
        return result_of(system_call, ENTER, ring.fd, 0, 1, GET_EVENTS | EXTENDED, extended, len(extended))
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)


def count_rings():
    links = (f"/proc/self/fd/{name}" for name in os.listdir("/proc/self/fd"))
    return sum(os.path.lexists(link) and "io_uring" in os.readlink(link) for link in links)
