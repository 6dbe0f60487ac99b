"""The programs of test_large_servers.py: `large_server.py server` or `large_server.py client ADDRESS PORT`.

The client runs the functions that the test names on its stdin, and answers each with a byte. ADDRESS and PORT are those
of a listener outside.
"""

import contextlib
import fcntl
import os
import resource
import select
import socket
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

LOCAL = ("10.99.0.1", 80)
#: What `grow` adds: registered descriptors, and further epolls.
IDLE, EPOLLS = 2000, 128
#: Used epolls are kept at this number or above, which leaves the lower numbers for the next ones.
FIRST_KEPT = 32
TIMEOUT = 30


class Client:
    def __init__(self, outside):
        self.addresses = {"local": LOCAL, "outside": outside}
        self.spare = os.eventfd(0)
        self.epoll, self.others = select.epoll(), []
        self.threads = ThreadPoolExecutor(2)

    def grow(self, epolls=EPOLLS):
        """Become large, but leave a low number free for the next socket, as closed connections do."""
        for _ in range(IDLE):
            self.epoll.register(os.eventfd(0), select.EPOLLIN)
        self.others = [select.epoll() for _ in range(int(epolls))]
        os.close(self.spare)

    def before(self, where, epoll=None):
        """Register a socket and then connect it, as nginx does."""
        epoll = epoll or self.epoll
        with socket.socket() as sock:
            epoll.register(sock, select.EPOLLOUT)
            sock.connect(self.addresses[where])
            assert (sock.fileno(), select.EPOLLOUT) in epoll.poll(TIMEOUT)

    def after(self, where):
        """Connect a socket and then register it, as Go does."""
        with socket.socket() as sock:
            sock.connect(self.addresses[where])
            self.epoll.register(sock, select.EPOLLOUT)

    def last_epoll(self, where):
        self.before(where, self.others[-1] if self.others else self.epoll)

    def new_epoll(self, where):
        """Use an epoll that the switch has not seen.

        It stays open at another number. Otherwise the kernel would sometimes give its memory to the next epoll, which
        the switch would then find with less work.
        """
        with select.epoll() as epoll:
            self.before(where, epoll)
            fcntl.fcntl(epoll, fcntl.F_DUPFD, FIRST_KEPT)

    def child_before(self, where):
        self._in_child(self.before, where)

    def child_after(self, where):
        self._in_child(self.after, where)

    def _in_child(self, function, where):
        if not (child := os.fork()):
            try:
                function(where)
                os._exit(0)
            finally:
                os._exit(1)
        assert os.waitpid(child, 0)[1] == 0

    def renumbered_epoll(self, where):
        """Use an epoll whose earlier number now belongs to another kind of file."""
        moved = select.epoll.fromfd(os.dup(self.others[-1].fileno()))
        os.dup2(0, self.others[-1].fileno())
        self.others.append(moved)
        self.before(where, moved)

    def registered_duplicate(self, where):
        with socket.socket() as sock, sock.dup() as duplicate:
            self.epoll.register(duplicate, select.EPOLLOUT)
            sock.connect(self.addresses[where])
            assert self.epoll.poll(TIMEOUT) == [(duplicate.fileno(), select.EPOLLOUT)]

    def shared(self, where):
        """Connect a socket that has another reference, and check that the original is neither open nor in the epoll."""
        sender, receiver = socket.socketpair()
        with sender, receiver, socket.socket() as sock:
            socket.send_fds(sender, [b"."], [sock.fileno()])
            sock.connect(self.addresses[where])
            with socket.socket(fileno=socket.recv_fds(receiver, 1, 1)[1][0]) as original:
                assert not original.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN)
                assert self.epoll.poll(0) == []

    def beside_a_waiter(self, where):
        """Connect unregistered sockets, and check that a thread that waits in the epoll gets no event for them."""
        done = os.eventfd(0)
        self.epoll.register(done, select.EPOLLIN)
        events = self.threads.submit(self.epoll.poll)
        for _ in range(10):
            with socket.socket() as sock:
                sock.connect(self.addresses[where])
        os.eventfd_write(done, 1)
        assert events.result(TIMEOUT) == [(done, select.EPOLLIN)]
        os.close(done)

    def listen(self):
        socket.create_server(("", 0)).close()

    def duplicate(self, where):
        with socket.socket() as sock, sock.dup():
            sock.connect(self.addresses[where])

    def repeat(self, times, name, *arguments):
        for _ in range(int(times)):
            getattr(self, name)(*arguments)

    def wait_in_accept(self, threads):
        threading.stack_size(1 << 17)
        listener = socket.create_server(("", 0))
        for _ in range(int(threads)):
            threading.Thread(target=listener.accept, daemon=True).start()

    def beside_changes(self, where):
        """Connect many times while other threads add, change and remove the epoll's other registrations."""
        done = threading.Event()

        def change():
            while not done.is_set():
                with socket.socket(socket.AF_UNIX) as sock:
                    self.epoll.register(sock, select.EPOLLIN | select.EPOLLONESHOT)
                    self.epoll.modify(sock, select.EPOLLPRI | select.EPOLLONESHOT)

        changers = [self.threads.submit(change) for _ in range(2)]
        try:
            self.repeat(20, "before", where)
        finally:
            done.set()
        for changer in changers:
            changer.result()

    def begin(self, where, events):
        """Start a connect in another thread, after registering its socket for `events` unless they are 0."""
        self.sock = socket.socket()
        if int(events):
            self.epoll.register(self.sock, int(events))
        self.connect = self.threads.submit(self.sock.connect, self.addresses[where])

    def change(self, before, after):
        if not int(before):
            self.epoll.register(self.sock, int(after))
        elif int(after):
            self.epoll.modify(self.sock, int(after))
        else:
            self.epoll.unregister(self.sock)

    def finish(self, events):
        """Check that the connected socket is registered for exactly these events."""
        self.connect.result(TIMEOUT)
        with self.sock, open(f"/proc/self/fdinfo/{self.epoll.fileno()}") as listing:
            lines = [line.split() for line in listing if f" ino:{os.fstat(self.sock.fileno()).st_ino:x} " in line]
        found = [int(words[3], 16) & ~(select.EPOLLERR | select.EPOLLHUP) for words in lines]
        assert found == ([int(events)] if int(events) else []), found


def serve():
    listener, connections = socket.create_server(("", LOCAL[1])), []
    print("ready", flush=True)
    while True:
        with contextlib.suppress(ConnectionError):
            connections.append(listener.accept()[0])


if __name__ == "__main__":
    resource.setrlimit(resource.RLIMIT_NOFILE, (4096, 4096))
    if sys.argv[1] == "server":
        serve()
    client = Client((sys.argv[2], int(sys.argv[3])))
    while words := os.read(0, 100).decode().split():
        getattr(client, words[0])(*words[1:])
        os.write(0, b".")
