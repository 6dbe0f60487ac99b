"""The programs of test_trap_epoll.py: `registrations.py SCENE ADDRESS PORT [SEED]`.

ADDRESS and PORT are those of a listener outside. Python's epoll cannot set a registration's data, so these call libc.
"""

import contextlib
import ctypes
import errno
import json
import os
import random
import resource
import select
import signal
import socket
import struct
import sys
from select import EPOLLET, EPOLLEXCLUSIVE, EPOLLIN, EPOLLONESHOT, EPOLLOUT, EPOLLRDHUP

ADD, DEL, MOD = 1, 2, 3
EPOLLWAKEUP = 1 << 29
EVENT = struct.Struct("=IQ" if os.uname().machine == "x86_64" else "I4xQ")
EVENTS = (EPOLLIN, EPOLLOUT, EPOLLIN | EPOLLOUT | EPOLLRDHUP)
FLAGS = (0, 0, EPOLLET, EPOLLET, EPOLLONESHOT, EPOLLEXCLUSIVE, EPOLLWAKEUP)
HISTORIES, CONNECTS, IDLE, SIGNALS = 250, 60, 1100, 100
#: Enough registered sockets for the worker to drop the entries of closed ones.
CHURN = 4200
libc = ctypes.CDLL(None, use_errno=True)


def control(epoll, operation, number, events=0, data=0):
    """Call epoll_ctl() once, and return its errno or 0. With `events` of None, the event's address is invalid."""
    event = None if events is None else EVENT.pack(events, data)
    return ctypes.get_errno() if libc.epoll_ctl(epoll, operation, number, event) else 0


def listing(epoll, sock):
    """Return the number, the events and the data of each of the socket's registrations."""
    with open(f"/proc/self/fdinfo/{epoll}") as file:
        lines = [line.split() for line in file if f" ino:{os.fstat(sock.fileno()).st_ino:x} " in line]
    return sorted([int(words[1]), int(words[3], 16), int(words[5], 16)] for words in lines)


class History:
    """One socket, and random steps before its connect."""

    def __init__(self, generator, epolls):
        self.random, self.epolls = generator, epolls
        self.sock = socket.socket()
        self.duplicates, self.steps = [], []

    def _control(self, operation):
        number = self.random.choice([self.sock.fileno()] * 3 + self.duplicates)
        events = self.random.choice(EVENTS) | self.random.choice(FLAGS)
        epoll = self.random.choice([self.epolls[0], *self.epolls])
        return control(epoll, operation, number, events, self.random.getrandbits(64))

    def add(self):
        return self._control(ADD)

    def modify(self):
        return self._control(MOD)

    def delete(self):
        return self._control(DEL)

    def bad_address(self):
        return control(self.epolls[0], ADD, self.sock.fileno(), None)

    def reuse_number(self):
        self.sock.close()
        self.sock = socket.socket()
        self._close_duplicates()

    def duplicate(self):
        self.duplicates.append(os.dup(self.sock.fileno()))

    def in_child(self):
        self.random.random()  # the child's choices do not advance this process's generator
        if not (child := os.fork()):
            os._exit(self._control(self.random.choice((ADD, MOD, DEL))))
        return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])

    def fire(self):
        """Take the events, which disables a registration with EPOLLONESHOT."""
        for epoll in self.epolls:
            libc.epoll_wait(epoll, ctypes.create_string_buffer(64 * EVENT.size), 64, 0)

    def swap_epolls(self):
        first, second = self.epolls[:2]
        saved = os.dup(first)
        os.dup2(second, first)
        os.dup2(saved, second)
        os.close(saved)

    def play(self):
        steps = [self.add, self.add, self.modify, self.delete, self.bad_address, self.reuse_number, self.duplicate]
        steps += [self.in_child, self.fire, self.swap_epolls]
        for step in [self.add, *self.random.choices(steps, k=self.random.randrange(4))]:
            self.steps.append([step.__name__, step()])

    def connect(self, address):
        """Connect and close the socket, and return the steps with its registrations before and after."""
        before = [listing(epoll, self.sock) for epoll in self.epolls]
        with self.sock:
            self.sock.connect(address)
            after = [listing(epoll, self.sock) for epoll in self.epolls]
        self._close_duplicates()
        return {"steps": self.steps, "before": before, "after": after}

    def _close_duplicates(self):
        while self.duplicates:
            os.close(self.duplicates.pop())


def histories(address, seed):
    """Print the outcome of each random history."""
    generator, epolls = random.Random(int(seed)), [libc.epoll_create1(0) for _ in range(3)]
    for _ in range(HISTORIES):
        history = History(generator, epolls)
        history.play()
        print(json.dumps(history.connect(address)))


def large(address):
    """Connect registered sockets beside many idle ones, in a forked process, as nginx does."""
    if child := os.fork():
        assert os.waitpid(child, 0)[1] == 0
        return
    resource.setrlimit(resource.RLIMIT_NOFILE, (2 * IDLE, 2 * IDLE))
    epoll = select.epoll()
    for _ in range(IDLE):
        epoll.register(os.eventfd(0), EPOLLIN)
    for _ in range(CONNECTS):
        with socket.socket() as sock:
            sock.setblocking(False)
            epoll.register(sock, EPOLLOUT | EPOLLET)
            assert sock.connect_ex(address) == errno.EINPROGRESS
            assert epoll.poll() == [(sock.fileno(), EPOLLOUT)]


def across(address):
    """For each line of input, connect sockets that were registered before it. The line `churn` registers many."""
    first, second = libc.epoll_create1(0), libc.epoll_create1(0)
    while True:
        socks = plain, added_again, in_both = [socket.socket() for _ in range(3)]
        for sock in socks:
            assert control(first, ADD, sock.fileno(), EPOLLIN, 1) == 0
        print("registered", flush=True)
        line = sys.stdin.readline()
        while line == "control\n":
            assert control(first, MOD, plain.fileno(), EPOLLOUT, 2) == 0
            print("controlled", flush=True)
            line = sys.stdin.readline()
        if not line:
            return
        for _ in range(CHURN if line == "churn\n" else 0):
            with socket.socket() as sock:
                assert control(first, ADD, sock.fileno(), EPOLLIN) == 0
        assert control(first, ADD, added_again.fileno(), EPOLLOUT, 3) == errno.EEXIST
        assert control(second, ADD, in_both.fileno(), EPOLLOUT, 4) == 0
        for sock in socks:
            with sock:
                before = listing(first, sock), listing(second, sock)
                sock.connect(address)
                assert (listing(first, sock), listing(second, sock)) == before


def signalled(_):
    """Change a registration while a timer's handler, which lacks SA_RESTART, keeps running."""
    epoll, sock, handled = libc.epoll_create1(0), socket.socket(), []
    signal.signal(signal.SIGUSR1, lambda *_: handled.append(None))
    timer, period = ctypes.c_void_p(), struct.pack("4q", 0, 10_000_000, 0, 10_000_000)
    assert libc.timer_create(0, struct.pack("Qii48x", 0, signal.SIGUSR1, 0), ctypes.byref(timer)) == 0
    assert libc.timer_settime(timer, 0, period, None) == 0
    with contextlib.closing(sock):
        while len(handled) < SIGNALS:
            results = [control(epoll, operation, sock.fileno(), EPOLLIN) for operation in (ADD, MOD, DEL)]
            assert results == [0, 0, 0], results
    libc.timer_delete(timer)


if __name__ == "__main__":
    globals()[sys.argv[1]]((sys.argv[2], int(sys.argv[3])), *sys.argv[4:])
