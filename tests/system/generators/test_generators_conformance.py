"""What a program sees, whichever generator serves it. Only behaviour is tested here, never a mechanism."""

import signal
from collections.abc import Callable
from pathlib import Path

import pytest

from support.needs import need
from system.generators.under import Actors, GeneratorSwitch

WEB, CLIENT = "100.64.9.1", "100.64.9.2"
SELF = "listener = listen(80, backlog=64); address = (gethostbyname('self'), 80)"


def test_both_sides_see_names_and_virtual_addresses(shared: GeneratorSwitch, actor: Actors) -> None:
    server, client = actor("web", ip=WEB), actor("client", ip=CLIENT)
    server("listener = listen(80)")
    assert client("gethostbyname('web')") == WEB
    own, peer = client("story(sock := call('web', 80))")
    assert (own[0], peer) == (CLIENT, [WEB, 80])
    assert server("(taken := take(listener))[1]") == own
    assert server("story(taken[0])") == [peer, own]
    client("sock.sendall(b'hello'); sock.close()")
    assert server("read_all(taken[0])") == "hello"
    assert client("outcome('web', 81)") == "ECONNREFUSED"
    assert server.errno("listen(80)") == "EADDRINUSE"
    shown = {row["pid"]: row["generator"] for row in shared.ask("ps")}
    assert shown[server.pid] == shown[client.pid] == shared.generator.shown


@pytest.mark.slow
def test_a_listener_reports_its_queue_and_backlog(actor: Actors) -> None:
    program = actor("queued")
    for port, address, host in ((80, "0.0.0.0", "queued"), (81, "::", "::1")):
        program(f"listener = listen({port}, {address!r}, backlog=50)")
        program(f"clients = [call({host!r}, {port}) for _ in range(3)]")
        assert program("queue_of(listener, 3)") == [3, 50]
        program("take(listener); listener.listen(70)")
        assert program("queue_of(listener)") == [2, 70]


@pytest.mark.slow
@pytest.mark.security
def test_policy_and_balancing(actor: Actors) -> None:
    for text in "ab":
        actor("pool", tags=["group=one"])(f"greet(listen(80), {text!r})")
    member, stranger = actor(tags=["group=one"]), actor(tags=["group=two"])
    assert sorted(member("[hear('pool', 80) for _ in range(4)]")) == ["a", "a", "b", "b"]
    vip = member("gethostbyname('pool')")
    assert stranger(f"outcome({vip!r}, 80)") == "EACCES"


@pytest.mark.extended
def test_connects_that_do_not_block_dual_stack_and_udp(actor: Actors) -> None:
    server, client = actor("dual", ip="100.64.9.3"), actor(ip="100.64.9.4")
    server("greet(listen(80, '::', only6=0), 'hi'); six = listen(81, '::', only6=0)")
    assert client("connect_in_epoll('100.64.9.3', 80)") == ["EINPROGRESS", None, "hi"]
    client("sock, code = begin_call('100.64.9.3', 79)")
    assert client("code if code != 'EINPROGRESS' else events(sock) and pending_error(sock)") == "ECONNREFUSED"
    assert client("story(sock := call('::ffff:100.64.9.3', 81, AF_INET6))[1]") == ["::ffff:100.64.9.3", 81]
    assert server("take(six)[1][0]") == "::ffff:100.64.9.4"

    server("udp = socket(type=SOCK_DGRAM); udp.bind(('', 5000)); udp.settimeout(TIMEOUT)")
    client("udp = socket(type=SOCK_DGRAM); udp.connect(('dual', 5000)); udp.settimeout(TIMEOUT); udp.send(b'ping')")
    assert server("(got := udp.recvfrom(9))[0].decode(), got[1][0]") == ["ping", "100.64.9.4"]
    server("udp.sendto(b'pong', got[1])")
    assert client("udp.recv(9).decode()") == "pong"


@pytest.mark.extended
def test_unix_sockets_and_descriptors_are_native(actor: Actors) -> None:
    program = actor("self")
    program(SELF)
    program("unix = socket(AF_UNIX); unix.bind('\\0here'); unix.listen()")
    program("other = socket(AF_UNIX); other.connect('\\0here'); other.send(b'x')")
    assert program("count_heard(unix, 1)") == 1
    assert program("descriptor_numbers(listener, address)") == [True, True, True, False]
    assert program("at_the_limit(listener, address)") == [0, "EMFILE", "ok", 64]


@pytest.mark.slow
@pytest.mark.security
def test_a_unix_server_has_its_own_user_and_groups(actor: Actors) -> None:
    program = actor()
    program("unix = socket(AF_UNIX); unix.bind('\\0here'); unix.listen(); other = socket(AF_UNIX)")
    program("other.connect('\\0here'); pair = socketpair()")
    asked = "[{0}.getsockopt(SOL_SOCKET, SO_PEERCRED, 12)[4:].hex(), {0}.getsockopt(SOL_SOCKET, 59, 256).hex()]"
    assert program(asked.format("other")) == program(asked.format("pair[0]"))  # 59 is SO_PEERGROUPS


@pytest.mark.slow
def test_threads_fork_and_exec(actor: Actors) -> None:
    program = actor("self")
    program(SELF)
    assert program("many_threads(listener, address)") == [40, True]
    assert program("fork_and_exec(listener, address)") == [3, [0, 0, 0]]


@pytest.mark.slow
def test_signals_and_job_control(actor: Actors) -> None:
    program = actor("self")
    program(SELF)
    assert program("signal_in_accept(listener, address, restart=False)") == "EINTR"
    assert program("signal_in_accept(listener, address, restart=True)") == "ok"
    assert program("job_control(listener, address)") == [
        *("SIGSTOP", "stays stopped", [True, "1"]),
        *("SIGTSTP", "stays stopped", [True, "1"]),
        -signal.SIGTERM,
    ]
    assert (seen := program("storm(listener, address, 40)")) == [40, True], seen


@pytest.mark.slow
def test_pid_and_exit_code(shared: GeneratorSwitch) -> None:
    program = shared.run(["sh", "-c", "echo $$; exit 9"])
    assert (program.wait(), program.output()) == (9, f"{program.pid}\n")
    assert shared.check(["sh", "-c", "kill -USR1 $$"]).returncode == -signal.SIGUSR1


_NGINX = """
daemon off; user root; worker_processes 2; pid nginx.pid; error_log stderr; events {}
http { access_log off; client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .; uwsgi_temp_path .;
       scgi_temp_path .; server { listen 80; location / { proxy_pass http://node:80; } } }
"""


@pytest.mark.extended
def test_go_calls_nginx_which_calls_node(shared: GeneratorSwitch, go_program: Callable[[Path], Path]) -> None:
    sources = Path(__file__).parents[2] / "external/programs/src"
    (shared.work / "http.js").write_text((sources / "http.js").read_text())
    (shared.work / "page").write_text("hello")
    (shared.work / "nginx.conf").write_text(_NGINX)
    node = shared.run([need("node"), "http.js", "serve", "80", "."], name="node")
    shared.wait_service("node", 80)
    nginx = shared.run([need("nginx"), "-e", "stderr", "-p", shared.work, "-c", "nginx.conf"], name="nginx")
    shared.wait_service("nginx", 80)
    get = [go_program(sources / "gohttp.go"), "get", "http://nginx/page"]
    assert shared.check(get, status=0).stdout == "hello"
    nginx.send_signal(signal.SIGHUP)  # it replaces its workers
    assert shared.check(get, status=0).stdout == "hello"
    assert (nginx.terminate(), node.terminate()) == (0, 0)


@pytest.mark.slow
def test_an_exclusive_port_has_one_holder(actor: Actors) -> None:
    first, second = (actor("lock", options=["--exclusive-ports"]) for _ in range(2))
    for take in ("held = listen(80, reuse=SO_REUSEADDR)", "held = socket(type=SOCK_DGRAM); held.bind(('', 80))"):
        first(take)
        assert second.errno(take) == "EADDRINUSE"
        first("held.close()")
        second(take)
