"""For actors (service/src/actor.py): what programs do with threads, processes and signals. Each returns what it saw."""

# ruff: noqa: F821  (the actor's names)

import resource
import signal

libc = ctypes.CDLL(None, use_errno=True)


def result_of(value):
    return "ok" if value >= 0 else errno.errorcode[ctypes.get_errno()]


def forked(action):
    if (pid := os.fork()) == 0:
        try:
            action()
        finally:
            os._exit(0)
    return pid


def state_of(task):
    with open(f"/proc/{task}/stat") as file:
        return file.read().rpartition(")")[2].split()[0]


def await_accept(task):
    """Until a thread sleeps in accept(), or in the ppoll() without descriptors that a tracer puts in its place."""
    deadline = time.monotonic() + TIMEOUT
    while time.monotonic() < deadline:
        with open(f"/proc/{task}/syscall") as file:
            words = file.read().split()
        parked = words[0] in ("271", "73") and words[2:5] == ["0x0"] * 3
        if (words[0] in _ACCEPTS or parked) and state_of(task) == "S":
            return
        time.sleep(0.002)
    raise TimeoutError(errno.ETIME, "it does not wait in accept()")


def say(address, times=1):
    for _ in range(times):
        with create_connection(address) as sock:
            sock.sendall(b"x")


def count_heard(listener, times):
    heard = 0
    for _ in range(times):
        with listener.accept()[0] as sock:
            heard += sock.recv(1) == b"x"
    return heard


def many_threads(listener, address):
    """The connections that arrived, and whether the process has the same descriptors afterwards."""
    before = os.listdir("/proc/self/fd")
    threads = [threading.Thread(target=say, args=(address, 5)) for _ in range(8)]
    for thread in threads:
        thread.start()
    heard = count_heard(listener, 40)
    for thread in threads:
        thread.join()
    return heard, os.listdir("/proc/self/fd") == before


def fork_and_exec(listener, address):
    """Connections from a fork, from a spawned program, and after a thread's exec has ended another's accept()."""
    client = [sys.executable, "-ISc", f"import _socket; s = _socket.socket(); s.connect({address}); s.send(b'x')"]

    def exec_from_a_thread():
        unused = listen(0)
        threading.Thread(target=lambda: (await_accept(os.getpid()), os.execv(client[0], client))).start()
        unused.accept()

    children = [forked(lambda: say(address)), os.posix_spawn(client[0], client, {}), forked(exec_from_a_thread)]
    return count_heard(listener, 3), [os.waitpid(pid, 0)[1] for pid in children]


def signal_in_accept(listener, address, restart):
    """What the C library's accept() returns when a handled signal arrives, and a client after it."""
    handled, wake = os.pipe2(0)
    os.set_blocking(wake, False)
    signal.signal(signal.SIGUSR1, lambda *_: None)
    signal.siginterrupt(signal.SIGUSR1, not restart)
    signal.set_wakeup_fd(wake)
    libc.prctl(0x59616D61, ctypes.c_long(-1), 0, 0, 0)  # PR_SET_PTRACER_ANY: Yama hides a parent's system call

    def interrupt():
        os.read(ready, 1)
        await_accept(os.getppid())
        os.kill(os.getppid(), signal.SIGUSR1)
        os.read(handled, 1)
        say(address)

    ready, go = os.pipe()
    child = forked(interrupt)
    os.write(go, b".")
    first = result_of(libc.accept(listener.fileno(), None, None))
    if first != "ok":
        count_heard(listener, 1)
    os.waitpid(child, 0)
    signal.set_wakeup_fd(-1)
    return first


def job_control(listener, address):
    """A server that waits in accept() is stopped, continued, called and terminated; what its parent sees."""
    read, write = os.pipe()

    def serve():
        os.setpgid(0, 0)  # the terminal's stop signals are ignored in an orphaned group
        while True:
            os.write(write, b"%d" % count_heard(listener, 1))

    child, seen = forked(serve), []
    for number in (signal.SIGSTOP, signal.SIGTSTP):
        await_accept(child)
        os.kill(child, number)
        seen.append(signal.Signals(os.WSTOPSIG(os.waitpid(child, os.WUNTRACED)[1])).name)
        say(address)
        seen.append("ran while stopped" if select.select([read], [], [], 0.05)[0] else "stays stopped")
        os.kill(child, signal.SIGCONT)
        seen.append((os.WIFCONTINUED(os.waitpid(child, os.WCONTINUED)[1]), os.read(read, 1).decode()))
    await_accept(child)
    os.kill(child, signal.SIGTERM)
    return [*seen, os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])]


def storm(listener, address, rounds):
    """Connections while signals, SIGSTOP and SIGCONT arrive; also whether the signal mask is unchanged."""
    signal.signal(signal.SIGUSR1, lambda *_: None)
    signal.siginterrupt(signal.SIGUSR1, False)
    signal.pthread_sigmask(signal.SIG_SETMASK, [signal.SIGUSR2])
    parent, (over, end) = os.getpid(), os.pipe()

    def send():
        interval = 0.003
        while not select.select([over], [], [], interval)[0]:
            interval *= 1.02  # so that even a slow machine gets something done in between
            for number in (signal.SIGUSR1, signal.SIGSTOP, signal.SIGCONT):
                os.kill(parent, number)
                time.sleep(0.0005)

    child, heard = forked(send), 0
    for _ in range(rounds):
        with socket() as sock:
            if sock.connect_ex(address) in (0, errno.EISCONN):
                sock.sendall(b"x")
                heard += count_heard(listener, 1)
    os.write(end, b".")
    os.waitpid(child, 0)
    return heard, signal.pthread_sigmask(signal.SIG_SETMASK, []) == {signal.SIGUSR2}


def descriptor_numbers(listener, address):
    """accept() takes the lowest free number, and both calls keep to the close-on-exec flag."""
    low, high = os.open("/", os.O_RDONLY), os.open("/", os.O_RDONLY)
    with socket() as client:
        os.close(low)
        client.set_inheritable(True)
        client.connect(address)
        accepted = libc.accept(listener.fileno(), None, None)
        say(address)
        seen = accepted == low, client.get_inheritable(), os.get_inheritable(accepted)
    with listener.accept()[0] as other:
        os.close(accepted)
        os.close(high)
        return *seen, other.get_inheritable()


def at_the_limit(listener, address):
    """connect() without a free descriptor; accept() without one, and with exactly one."""
    limits, client, fillers = resource.getrlimit(resource.RLIMIT_NOFILE), socket(), []
    resource.setrlimit(resource.RLIMIT_NOFILE, (64, limits[1]))
    while isinstance(filler := outcome_of(lambda: os.dup(0)), int):
        fillers.append(filler)
    seen = [client.connect_ex(address), result_of(libc.accept(listener.fileno(), None, None))]
    os.close(fillers.pop())
    seen += result_of(libc.accept(listener.fileno(), None, None)), resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    resource.setrlimit(resource.RLIMIT_NOFILE, limits)
    for filler in fillers:
        os.close(filler)
    return seen


def connect_in_epoll(host, port):
    """As event loops do it: the socket is registered first. The error at once, the pending one, and what is said."""
    with socket() as sock, select.epoll() as epoll:
        sock.setblocking(False)
        epoll.register(sock, select.EPOLLIN | select.EPOLLET)
        at_once = errno.errorcode.get(sock.connect_ex((host, port)))
        while not any(happened & select.EPOLLIN for _, happened in epoll.poll(TIMEOUT)):
            pass
        return at_once, pending_error(sock), sock.recv(64).decode()
