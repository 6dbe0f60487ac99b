"""The core answers the commonest calls itself, under sanitizers. ../trap compares the answers with the kernel's."""

from collections import Counter
from contextlib import contextmanager
from socket import IPPROTO_TCP, TCP_KEEPCNT, TCP_KEEPINTVL

import pytest

from appswitch.linux.record_log import read_records
from appswitch.trap.recovery import touched_log
from support import modes
from support.constants import environment_with
from support.program import wait_until
from support.switch import Switch
from system.core import sanitizers
from system.core.counting import TIMES, counted
from system.core.scripts import CONNECTS

pytestmark = [pytest.mark.slow, pytest.mark.starts_first]


def _switch(appswitch_command, env, workers):
    made = Switch(modes.possible()[0], appswitch_command)
    try:
        sanitizers.up(made, appswitch_command, env, workers)
        yield made
        sanitizers.assert_unharmed(made)
    finally:
        made.close()


@pytest.fixture(scope="module")
def switch(appswitch_command, sanitized):
    yield from _switch(appswitch_command, sanitized, "1")


@pytest.fixture
def two_workers(appswitch_command, sanitized, tmp_path):
    """Each worker waits long for the other's connection, which on a busy machine would otherwise be left to Python."""
    folder = environment_with(tmp_path, {"peer.handoff.ARRIVAL_MS": 2000})["PYTHONPATH"]
    yield from _switch(appswitch_command, sanitized | {"PYTHONPATH": f"{sanitized['PYTHONPATH']}:{folder}"}, "2")


@pytest.mark.parametrize("transport", ["unix", "tcp"])
def test_connect_accept_names_and_options(switch, actor_on, transport):
    server, client = actor_on(switch, transport), actor_on(switch, options=["--transport", transport])
    server("l = listen(80)")
    client(f"web = gethostbyname('{transport}'); poller = select.epoll()")
    for how, code in CONNECTS.items():
        for waits in (True, False):

            def connection(code=code, waits=waits):
                if waits:
                    wait_until(lambda: not switch.parked(), lambda: "the end of the last accept()")
                    server.begin("s, peer = l.accept()")
                    wait_until(switch.parked, lambda: "an accept() that waits")
                client(code)
                server.end() if waits else server("s, peer = take(l)")
                own, peer = ([host.removeprefix("::ffff:"), port] for host, port in client("story(s)"))
                assert server("[*story(s), peer]") == [peer, own, own]
                client("s.send(b'x')")
                assert server("s.recv(9).decode()") == "x"

            grown = counted(switch, connection)
            assert (grown["by_python"], grown[transport], grown["accepted"]) == (0, TIMES, TIMES), (how, waits)


@pytest.mark.parametrize(
    ("ip", "to"), [("10.1.2.3", "10.1.2.3"), ("10.1.2.4", "127.0.0.1"), ("fd00::5", "fd00::5"), ("fd00::6", "::1")]
)
def test_chosen_addresses_and_loopback(switch, actor_on, ip, to):
    program = actor_on(switch, ip=ip)
    program("l = listen(80, '::')")
    code = f"s = socket(family_of('{to}')); s.connect(('{to}', 80)); take(l); assert s.getpeername()[0] == '{to}'"
    assert counted(switch, lambda: program(code))["by_python"] == 0


@pytest.mark.parametrize("balance", ["round-robin", "random", "spread", "hash"])
def test_several_instances(switch, actor_on, balance):
    for word in "ab":
        actor_on(switch, balance, options=["--balance", balance])(f"greet(listen(80), '{word}')")
    client, heard = actor_on(switch), Counter()
    client(f"web = gethostbyname('{balance}')")
    grown = counted(switch, lambda: heard.update(client("[hear(web, 80) for _ in range(6)]")))
    assert grown["by_python" if balance == "random" else "in_python"] == 0
    assert len(heard) == (1 if balance == "hash" else 2)
    assert heard["a"] == heard["b"] or balance in ("random", "hash")


def test_a_declined_connect_takes_one_turn(switch, actor_on):
    for word in "ab":
        actor_on(switch, ip="10.1.3.1")(
            f"l = listen(80); l.setsockopt(SOL_SOCKET, SO_RCVBUF, 9999); greet(l, '{word}')"
        )
    client, heard = actor_on(switch), Counter()
    assert counted(switch, lambda: heard.update(client("hear('10.1.3.1', 80)")))["by_python"] == 1
    assert heard["a"] == heard["b"]


def test_the_next_connect_knows_of_a_change_of_the_table(switch, actor_on):
    first, second, client = actor_on(switch, ip="10.1.4.1"), actor_on(switch, ip="10.1.4.1"), actor_on(switch)
    first("greet(listen(80), 'first')")
    assert client("[hear('10.1.4.1', 80) for _ in range(2)]") == ["first", "first"]
    second("greet(listen(80), 'second')")
    assert sorted(client("[hear('10.1.4.1', 80) for _ in range(2)]")) == ["first", "second"]

    def after_a_write():
        second("more.append(socket()); more[-1].listen()")
        client("hear('10.1.4.1', 80)")

    second("more = []")
    assert counted(switch, after_a_write)["by_python"] == 1, "the listen() alone"


def test_a_cached_decision_applies_to_one_program(switch, actor_on):
    actor_on(switch, ip="10.1.5.1", tags=["group=1"])("greet(listen(80), 'in')")
    friend, stranger = actor_on(switch, tags=["group=1"]), actor_on(switch, tags=["group=2"])
    assert [one("outcome('10.1.5.1', 80)") for one in (friend, stranger) * 2] == ["in", "EACCES"] * 2


def test_sockets_of_a_program_s_own_namespace_are_left_to_python(switch, actor_on):
    program = actor_on(switch, ip="10.1.6.1")
    program("l = listen(80); call('10.1.6.1', 80)")
    assert program("ctypes.CDLL(None).unshare(0x40000000 | (0x10000000 if os.geteuid() else 0))") == 0
    assert program("outcome('10.1.6.1', 80)") == "ENETUNREACH"
    program("s = socket(); udp = socket(AF_INET, SOCK_DGRAM)")
    assert counted(switch, lambda: program("udp.getsockname()"))["by_python"] == 1
    assert counted(switch, lambda: program("s.setsockopt(IPPROTO_TCP, TCP_NODELAY, 1)"))["by_python"] == 1


@pytest.mark.extended
def test_an_accept_is_woken_for_another_workers_client(two_workers, actor_on):
    server = actor_on(two_workers, ip="10.1.7.1")
    server("l = listen(80)")
    client = actor_on(two_workers, ip="10.1.7.2")

    def connection():
        wait_until(lambda: not two_workers.parked(), lambda: "the end of the last accept()")
        server.begin("l.accept()[1][0]")
        wait_until(two_workers.parked, lambda: "an accept() that waits")
        client("s = None; s = socket(); s.connect(('10.1.7.1', 80))")
        assert server.end() == "10.1.7.2"

    grown = counted(two_workers, connection)
    assert (grown["in_python"], grown["accepted"]) == (0, TIMES)


@pytest.mark.extended
@pytest.mark.parametrize("without", ["", "cached-checks"])
def test_cached_checks_follow_a_listeners_changes(appswitch_command, sanitized, actor_on, without):
    with contextmanager(_switch)(appswitch_command, sanitized | {"APPSWITCH_WITHOUT": without}, "2") as switch:
        server = actor_on(switch, ip="10.1.15.1")
        server("l = listen(80, reuse=SO_REUSEADDR)")
        client = actor_on(switch, ip="10.1.15.2")
        client("connect = lambda: call('10.1.15.1', 80)")
        segment = "connect().getsockopt(IPPROTO_TCP, TCP_MAXSEG)"
        options = "[s.getsockopt(SOL_SOCKET, SO_REUSEADDR), *s.getsockopt(SOL_SOCKET, SO_LINGER, 8)]"
        for _ in range(3):
            assert client(segment) > 8192
            server("s, _ = take(l)")
            assert server(options) == [1, *bytes(8)]
        server("l.setsockopt(SOL_SOCKET, SO_RCVBUF, 4096)")
        assert client(segment) < 8192
        other = actor_on(switch, ip="10.1.15.3")
        other("l = listen(80)")
        client("waiting = [call('10.1.15.3', 80) for _ in range(3)]")
        other("l.close()")
        assert client("[outcome_of(lambda: s.recv(1)) for s in waiting]") == ["ECONNRESET"] * 3


@pytest.mark.extended
def test_another_workers_receive_buffer_matters_only_for_tcp(two_workers, actor_on):
    server = actor_on(two_workers, ip="10.1.14.1", options=["--transport", "unix"])
    server("l = listen(80); l.setsockopt(SOL_SOCKET, SO_RCVBUF, 9999); l.listen(100)")
    client = actor_on(two_workers, ip="10.1.14.2")

    def connects(before, after="pass"):
        code = f"with socket() as s:\n {before}\n s.connect(('10.1.14.1', 80))\n {after}"
        grown = counted(two_workers, lambda: client(code))
        return grown["by_python"], grown["tcp"]

    assert connects("pass") == (0, 0)
    assert connects("s.setsockopt(IPPROTO_TCP, 36, 1)") == (1, TIMES), "TCP_INQ needs TCP"
    client("import subprocess")
    shared = "child = subprocess.Popen(['sleep', '60'], pass_fds=[s.fileno()])"
    assert connects(shared, "child.kill(); child.wait()") == (1, TIMES), "so does a socket that another process has"


def test_calls_on_udp_and_netlink_sockets_pass(switch, actor_on):
    program = actor_on(switch)
    passing = """
with socket(AF_INET, SOCK_DGRAM) as s:
    s.setsockopt(IPPROTO_IP, IP_TOS, 16); s.connect(('127.0.0.1', 53))
    assert (s.getsockname()[0], s.getpeername()[1], s.getsockopt(IPPROTO_IP, IP_TOS)) == ('127.0.0.1', 53, 16)
assert getifaddrs()
"""
    grown = counted(switch, lambda: program(passing))
    assert (grown["in_python"], grown["core_calls"] >= 6 * TIMES) == (0, True)
    assert counted(switch, lambda: program("with socket(AF_INET, SOCK_DGRAM) as s: s.bind(('', 0))"))["by_python"] == 1


def test_calls_that_python_helps_with_are_counted_apart(switch, actor_on):
    actor_on(switch, ip="10.1.11.1", options=["--transport", "unix"])("l = listen(80)")
    client = actor_on(switch)
    client("web = '10.1.11.1'; s = None")
    grown = counted(switch, lambda: client(CONNECTS["with a dup"] + "s.close()"))
    assert (grown["by_python"], grown["in_python"]) == (0, 1)


def test_options_before_a_connect(switch, actor_on):
    actor_on(switch, ip="10.1.12.1", options=["--transport", "unix"])("l = listen(80)")
    client = actor_on(switch)
    connect = """
with socket() as s:
    for name, value in ((TCP_NODELAY, 1), (TCP_KEEPIDLE, 77)): s.setsockopt(IPPROTO_TCP, name, value)
    s.connect(('10.1.12.1', 80))
    assert [s.getsockopt(IPPROTO_TCP, name) for name in (TCP_NODELAY, TCP_KEEPIDLE)] == [1, 77]
"""
    grown = counted(switch, lambda: client(connect))
    assert (grown["in_python"], grown["unix"]) == (0, TIMES)
    # This fills the log of options several times, and exceeds the number of sockets that the worker tracks.
    client("for _ in range(4200):\n with socket() as s: s.setsockopt(IPPROTO_TCP, TCP_KEEPCNT, 3)")
    client(connect)
    client("s = socket(); s.setsockopt(IPPROTO_TCP, TCP_KEEPCNT, 3); s.setsockopt(IPPROTO_TCP, TCP_KEEPINTVL, 3)")
    cookie = client("int.from_bytes(s.getsockopt(SOL_SOCKET, 57, 8), 'little')")
    logged = [touched_log._RECORD.unpack(record)[1:] for record in read_records(f"{switch.run_dir}/state/touched-0")]
    assert set(logged[-2:]) == {(cookie, IPPROTO_TCP, name) for name in (TCP_KEEPCNT, TCP_KEEPINTVL)}


def test_connects_of_many_threads_at_many_numbers(switch, actor_on):
    actor_on(switch, ip="10.1.13.1", options=["--transport", "unix"])("greet(listen(80), 'hello')")
    client = actor_on(switch)
    client("""
from concurrent.futures import ThreadPoolExecutor
poller, threads, numbers = select.epoll(), [ThreadPoolExecutor(1) for _ in range(3)], iter(range(100, 500))
def connect(number):
    with socket() as first, socket(AF_INET, SOCK_STREAM, 0, os.dup2(first.fileno(), number, number % 2)) as s:
        first.close(); s.connect(('10.1.13.1', 80))
        assert s.get_inheritable() == number % 2 and s.recv(9)
""")
    grown = counted(switch, lambda: client("for thread in threads * 4: thread.submit(connect, next(numbers)).result()"))
    assert grown["by_python"] == 12, "only the getsockname() of a socket made from a number"
    assert grown["core_assisted"] < TIMES

    # The process has another file at the number, with another flag, than a thread that has unshared its descriptors.
    assert client("threads[0].submit(ctypes.CDLL(None).unshare, 0x400).result()") == 0
    client("os.dup2(poller.fileno(), 601, inheritable=False); threads[0].submit(connect, 601).result()")


@pytest.mark.parametrize(("generator", "traps"), [("seccomp", 2 * TIMES), ("ptrace", 0)])
def test_a_search_through_closed_descriptors_does_not_enter_python(switch, actor_on, generator, traps):
    program = actor_on(switch, options=["--generator", generator])
    program("import ctypes, errno; c = ctypes.CDLL(None, use_errno=True)")
    search = """
for function in (c.getsockname, c.getpeername):
    assert (function(900, None, None), ctypes.get_errno()) == (-1, errno.EBADF)
"""
    grown = counted(switch, lambda: program(search))
    assert (grown["in_python"], grown["core_calls"]) == (0, traps)


def test_a_tcp_connection_inherits_its_listeners_options_without_python(switch, actor_on):
    server, client = actor_on(switch, ip="10.1.21.1"), actor_on(switch, options=["--transport", "tcp"])
    server("l = listen(80); l.setsockopt(IPPROTO_TCP, TCP_NODELAY, 1)")  # as HAProxy does
    server("l.setsockopt(SOL_SOCKET, SO_SNDBUF, 40000); l.setsockopt(IPPROTO_IP, IP_TOS, 16)")

    def connection():
        client("s = socket(); s.connect(('10.1.21.1', 80))")
        server("s, _ = take(l)")

    assert counted(switch, connection)["in_python"] == 0
    options = "(IPPROTO_TCP, TCP_NODELAY), (SOL_SOCKET, SO_SNDBUF), (IPPROTO_IP, IP_TOS), (SOL_SOCKET, SO_PRIORITY)"
    assert server(f"[s.getsockopt(*option) for option in ({options})]") == [1, 80000, 16, 0]


def test_getsockname_of_listeners(switch, actor_on):
    program = actor_on(switch, ip="10.1.8.1")
    program("listeners = [listen(80), listen(81, '10.1.8.1'), listen(82, '::')]")

    def names():
        assert program("[l.getsockname() for l in listeners]") == [["0.0.0.0", 80], ["10.1.8.1", 81], ["::", 82, 0, 0]]

    grown = counted(switch, names)
    assert (grown["core_calls"], grown["core_assisted"], grown["by_python"]) == (3 * TIMES, 0, 0)
    program("index = if_nametoindex(next(device for device, address in getifaddrs() if address.startswith('fe80::1')))")
    program("l = socket(AF_INET6); l.bind(('fe80::1', 83, 0, index)); l.listen()")
    assert counted(switch, lambda: program("assert l.getsockname()[3] == index"))["by_python"] == 1


def test_a_connect_finds_a_new_epoll(switch, actor_on):
    actor_on(switch, ip="10.1.9.1", options=["--transport", "unix"])("greet(listen(80), 'hello')")
    client = actor_on(switch)
    client("pollers = []")
    connect = """
pollers.append(select.epoll())
with socket() as s:
    pollers[-1].register(s, select.EPOLLIN); s.connect(('10.1.9.1', 80))
    assert [fd for fd, _ in pollers[-1].poll(TIMEOUT)] == [s.fileno()] and s.recv(9)
"""
    grown = counted(switch, lambda: client(connect))
    assert (grown["by_python"], grown["unix"]) == (0, TIMES)

    # An epoll that has left the process may live on in another, and its registration must move too.
    client("""
s = socket(); gone = pollers.pop(); gone.register(s, select.EPOLLIN); pollers.append(select.epoll())
wait, go = os.pipe()
if not (child := os.fork()):
    s.close(); os.read(wait, 1); os._exit(not any(mask & select.EPOLLIN for _, mask in gone.poll(TIMEOUT)))
gone.close()
""")
    client("s.connect(('10.1.9.1', 80)); os.write(go, b'x')")
    assert client("os.waitpid(child, 0)[1]") == 0


def test_a_traced_program_needs_python_only_for_unix_connects_that_can_wait(switch, actor_on):
    """A user's nginx is traced, and makes a non-blocking connect to PHP-FPM for each request."""
    program = actor_on(switch, options=["--restart-calls", "always"])
    program("server = socket(AF_UNIX); server.bind('\\0fpm'); server.listen(1000)")

    def calls_in_python(kind):
        code = f"with socket(AF_UNIX, {kind}) as s: s.connect('\\0fpm')"
        return counted(switch, lambda: program(code))["in_python"]

    assert calls_in_python("SOCK_STREAM | SOCK_NONBLOCK") == 0
    assert calls_in_python("SOCK_STREAM") == 1


@pytest.mark.extended
def test_connects_of_unix_sockets(switch, actor_on):
    free, confined = actor_on(switch, ip="10.1.10.1"), actor_on(switch, options=["--egress-allow", "example.org"])
    audited = actor_on(switch, options=["--egress-allow", "example.org", "--egress-audit"])
    free("""
import tempfile
folder = tempfile.TemporaryDirectory(); os.mkdir(folder.name + '/nscd')
servers = [socket(AF_UNIX) for _ in range(3)]
for server, path in zip(servers, (folder.name + '/nscd/socket', folder.name + '/other', '\\0a')):
    server.bind(path); server.listen(100)
""")
    resolver, other = (free("folder.name") + name for name in ("/nscd/socket", "/other"))

    def connect(program, path):
        return program.errno(f"with socket(AF_UNIX) as s: s.connect({path!r})")

    def connects():
        assert [connect(free, path) for path in (resolver, other, "\0a", "\0b")] == [None, None, None, "ECONNREFUSED"]
        assert [connect(confined, resolver), connect(confined, other), connect(audited, resolver)] == [
            "ENOENT", None, None
        ]  # fmt: skip

    grown = counted(switch, connects)
    assert (grown["core_calls"], grown["core_assisted"], grown["by_python"]) == (7 * TIMES, 0, 0)
    accept = "s, _ = servers[2].accept(); assert s.getsockname() and s.getsockopt(SOL_SOCKET, SO_DOMAIN); s.close()"
    assert counted(switch, lambda: free(accept))["in_python"] == 0

    # Sockets that the program sees as TCP give TCP's errors, although some are Unix sockets.
    confined("""
def connect_by_path(sock, path):
    raw = AF_UNIX.to_bytes(2, 'little') + path.encode()
    if ctypes.CDLL(None, use_errno=True).connect(sock.fileno(), raw, len(raw)):
        raise OSError(ctypes.get_errno(), '')
""")
    assert confined.errno(f"connect_by_path(socket(), {resolver!r})") == "EAFNOSUPPORT"
    assert confined.errno(f"connect_by_path(listen(80), {other!r})") == "EISCONN"
    assert confined("listen(81).getsockopt(SOL_SOCKET, SO_DOMAIN) == AF_INET")
    free("folder.cleanup()")
