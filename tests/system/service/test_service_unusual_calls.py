"""Calls on sockets in unusual states, and what `--trace` says of the rarer routes."""

import select
import socket
from contextlib import closing

import pytest

from appswitch.linux.sockets.sockopt import IP_LOCAL_PORT_RANGE, REUSEPORT_PROGRAMS, SO_ORIGINAL_DST
from appswitch.trap.listeners import queue_export
from support import modes
from support.ports import quiet_ports
from support.program import DEADLINE, wait_until
from support.switch import Switch
from system.faults import injecting
from system.service.exposing import bind

pytestmark = pytest.mark.slow

CLONE_NEWUSER, CLONE_NEWNET = 0x10000000, 0x40000000
SIOCSIFFLAGS, IFF_UP = 0x8914, 1


@pytest.fixture(scope="module")
def shared(appswitch_command):
    """Start a switch for this file alone, because its tests inject faults and raise the count of errors."""
    with closing(Switch(modes.possible()[0], appswitch_command)) as switch:
        switch.up()
        yield switch


@pytest.fixture(scope="module")
def idle():
    return []


@pytest.fixture
def machine():
    """Return a listener on the machine's loopback, whose queue has room for one connection."""
    with socket.create_server(("127.0.0.1", 0), backlog=0) as listener:
        listener.settimeout(DEADLINE)
        yield listener


def await_text(path, text):
    wait_until(lambda: text in path.read_text(), lambda: f"{text!r} in\n{path.read_text()}")


@pytest.mark.security
def test_an_inherited_udp_socket_cannot_take_a_port_of_the_machine(shared, python):
    code = "import socket; socket.socket(fileno=0).bind(('127.0.0.1', 0))"
    with socket.socket(type=socket.SOCK_DGRAM) as sock:
        assert "Invalid argument" in shared.check([python, "-S", "-c", code], stdin=sock, status=1).stderr
        assert sock.getsockname()[1] == 0


def test_options_with_pointers_are_refused_in_a_nested_namespace(shared, actor):
    """The worker makes these calls, so the kernel would follow the pointers in the worker's memory."""
    program = actor(options=["--trace=nested.trace"])
    assert program(f"ctypes.CDLL(None).unshare({CLONE_NEWUSER | CLONE_NEWNET})") == 0
    for name in REUSEPORT_PROGRAMS:
        assert program.errno(f"socket().setsockopt(SOL_SOCKET, {name}, bytes(16))") == "ENOPROTOOPT"
    for name in (64, SO_ORIGINAL_DST):  # the first is IPT_SO_GET_INFO
        assert program.errno(f"socket().getsockopt(IPPROTO_IP, {name}, 16)") == "ENOPROTOOPT"
    program(f"fcntl.ioctl(socket(), {SIOCSIFFLAGS}, struct.pack('16sH22x', b'lo', {IFF_UP}))")
    assert program.errno("socket().connect(('127.0.0.1', 80))") == "ECONNREFUSED"
    await_text(shared.work / "nested.trace", "<in its own namespace, ")


def test_a_trace_explains_rare_connects(shared, actor, machine):
    address, trace = machine.getsockname(), shared.work / "rare.trace"
    program = actor(options=[f"--trace={trace.name}", f"--host-port={address[1]}"])
    program("call('127.0.0.1', 53)")
    await_text(trace, "<answered by the switch, ")
    program(f"s = call{address}")
    await_text(trace, f"<egress to 127.0.0.1:{address[1]}, ")
    program("t = socket(); ctypes.CDLL(None).connect(t.fileno(), None, 16)")
    await_text(trace, "...) = -1 EFAULT")


def test_a_blocking_connect_waits_for_the_handshake_of_an_earlier_one(shared, actor, machine):
    address = machine.getsockname()
    program = actor(options=[f"--host-port={address[1]}"])
    with socket.create_connection(address):
        assert select.select([machine], [], [], DEADLINE)[0]  # the queue is full, so the next SYN is dropped
        program(f"s, _ = begin_call{address}; s.setblocking(True)")
        program.begin(f"s.connect({address})")
        wait_until(shared.parked, shared.describe)
        machine.accept()[0].close()
        program.end()
    assert program("s.getpeername()") == list(address)


def test_a_waiting_connect_that_the_program_cancels_is_not_completed(shared, actor):
    server, client = actor("held"), actor(options=["--trace=held.trace"])
    server("l = listen(80)")
    client("address = gethostbyname('held'), 80")
    try:
        injecting.add(shared, "held:80", "hang")
        client("disconnected, kept = (begin_call(*address)[0] for _ in range(2))")
        assert client("ctypes.CDLL(None).connect(disconnected.fileno(), bytes(16), 16)") == 0
    finally:
        injecting.clear(shared)
    assert server("(accepted := take(l))[1]") == client("kept.getsockname()")
    assert server("events(l, select.POLLIN, 0)") == 0
    await_text(shared.work / "held.trace", "(Operation now in progress) <remote, ")


def test_a_trace_points_to_an_injected_fault(shared, actor):
    program = actor("refusing", options=["--trace=fault.trace"])
    program("l = listen(80)")
    injecting.add(shared, "refusing:80", "refuse")
    assert program.errno("call('refusing', 80, AF_INET)") == "ECONNREFUSED"
    await_text(shared.work / "fault.trace", "<an injected fault may apply")


def test_a_traced_program_at_its_hard_limit_of_files_gets_an_error_and_recovers(actor):
    program = actor(options=["--generator=ptrace"])
    program("import resource; resource.setrlimit(resource.RLIMIT_NOFILE, (32, 32)); s = socket(); s.bind(('', 80))")
    program("os.geteuid() or os.setresuid(65534, 65534, 65534)")  # root may raise its limit
    program("files = list(iter(lambda: outcome_of(lambda: os.dup(0)), 'EMFILE'))")
    assert program.errno("s.listen()") == "ENOBUFS"
    program("for fd in files: os.close(fd)")
    program("greet(listen(81), 'hello')")
    assert program("hear('127.0.0.1', 81, AF_INET)") == "hello"


def test_a_queue_that_the_worker_cannot_list_is_not_taken_for_empty(shared):
    state = str(shared.run_dir / "state")
    wait_until((shared.run_dir / "state" / queue_export.socket_name(0)).exists, shared.describe)
    assert list(queue_export.fetch(state, 0)) == []
    with socket.socket(socket.AF_UNIX) as no_listener, pytest.raises(OSError, match="answer is incomplete"):
        list(queue_export.fetch(state, 0, no_listener.fileno(), 1))


def test_a_health_check_reports_a_reset_and_a_full_queue(shared, actor):
    def await_reason(text):
        wait_until(lambda: text in str(shared.services("unwell")), lambda: f"{text!r} in {shared.services()}")

    server = actor("unwell", options=["--health=http:/", "--health-interval=0.1", "--health-timeout=0.1"])
    server("l = listen(80, backlog=0)")
    await_reason("the queue of port 80 is full")
    server("threading.Thread(target=lambda: [l.accept()[0].close() for _ in iter(int, 1)], daemon=True).start()")
    await_reason("it reset the connection")


def test_a_random_port_is_not_one_that_a_bound_client_has(actor):
    program = actor(options=["--transport=unix"])
    program("l = listen(80); bound = call('127.0.0.1', 80, bind=('127.0.0.1', 40000))")
    program(f"s = socket(); s.setsockopt(IPPROTO_IP, {IP_LOCAL_PORT_RANGE}, struct.pack('=HH', 40000, 40000))")
    assert program.errno("s.bind(('127.0.0.1', 0))") == "EADDRINUSE"


def test_a_waiting_connect_may_be_half_closed_before_any_data(shared, actor):
    server, client = actor("patient"), actor()
    server("l = listen(80)")
    injecting.add(shared, "patient:80", "delay", delay=0.001)
    client("s, _ = begin_call(gethostbyname('patient'), 80); events(s, select.POLLOUT); s.shutdown(SHUT_WR)")
    assert server("read_all(s := take(l)[0])") == ""
    server("s.sendall(b'answer'); s.close()")
    assert client("s.settimeout(TIMEOUT) or read_all(s)") == "answer"


def test_delayed_connects_wait_for_room_in_the_queue(shared, actor):
    program = actor("narrow")
    program("l = listen(80, backlog=0)")
    injecting.add(shared, "narrow:80", "delay", delay=0.001)
    program("clients = [call('narrow', 80, AF_INET), *(begin_call('narrow', 80)[0] for _ in range(2))]")
    assert program("select.select([], clients[1:], [], 0.2)[1]") == []
    assert program("sorted(take(l)[1] for _ in clients)") == program("sorted(s.getsockname() for s in clients)")


def test_a_disconnected_unix_socket_reaches_a_localhost_url(actor):
    port = next(each for each in quiet_ports() if not (bind("127.0.0.1", each) or bind("::", each)))
    server, client = actor("site", options=[f"--open={port}"]), actor(options=["--transport=unix"])
    server(f"l = listen({port})")
    client(f"s = call('site', {port}, AF_INET); ctypes.CDLL(None).connect(s.fileno(), bytes(16), 16)")
    server("take(l)")
    client(f"s.connect(('site.localhost', {port}))")
    client(rf"s.sendall(b'GET / HTTP/1.1\r\nHost: site.localhost:{port}\r\n\r\n')")
    assert server("take(l)[0].recv(3).decode()") == "GET"


def test_a_random_port_is_not_one_that_another_instance_has_locked(actor):
    first, second = (actor("locking", options=["--exclusive-ports"]) for _ in range(2))
    first("s = socket(); s.bind(('127.0.0.1', 40000))")
    second(f"s = socket(); s.setsockopt(IPPROTO_IP, {IP_LOCAL_PORT_RANGE}, struct.pack('=HH', 40000, 40000))")
    assert second.errno("s.bind(('127.0.0.1', 0))") == "EADDRINUSE"


def test_a_trace_explains_a_denied_host_port(shared, actor, machine):
    address = machine.getsockname()
    program = actor(options=["--trace=denied.trace", f"--host-port={address[1]}", "--egress=deny"])
    assert program.errno(f"call{address}") == "EACCES"
    await_text(shared.work / "denied.trace", "<denied: a host port is an outside destination")
