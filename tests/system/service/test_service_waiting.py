"""`--wait-for`: a connect() that is made before its service is there."""

import os
import signal
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from support.program import wait_until
from support.switch import Switch
from system.service.acting import Actor, source

Start = Callable[..., Actor]


def is_waiting(client: Actor) -> bool:
    """A connect() is under way, which answers nothing."""
    wait_until(lambda: _connects(client.pid), lambda: f"a connect(): {client.program}")
    return client.still_busy(0.3)


def _connects(pid: int) -> bool:
    """Is it blocked in connect(2), number 42 on x86_64 and 203 on aarch64?"""
    try:
        return Path(f"/proc/{pid}/syscall").read_text().split()[0] in ("42", "203")
    except OSError:
        return False


def _is_parked(pid: int) -> bool:
    """Return whether it sleeps in ppoll(2), as a held thread does under the ptrace generator."""
    return Path(f"/proc/{pid}/syscall").read_text().split()[0] in ("271", "73")


@pytest.mark.parametrize("server", [{}, {"ip": "10.81.2.3"}], ids=["derived address", "address of its own"])
def test_a_client_may_be_started_before_its_server(shared: Switch, actor: Start, server: dict[str, str]) -> None:
    """The name resolves before it exists; where the server lives elsewhere, the connection still goes there."""
    name = "later-" + str(len(server))
    client = actor(options=["--wait-for", f"{name}:80"])
    client.begin(f"hear({name!r}, 80)")
    assert is_waiting(client)
    started = actor(name, **server)
    started("other = listen(81)")
    assert is_waiting(client)
    started("greet(listen(80), 'at last')")
    assert client.end() == "at last"
    assert client(f"hear({name!r}, 80)") == "at last"


@pytest.mark.slow
def test_the_address_is_the_same_before_and_after(shared: Switch, actor: Start) -> None:
    client = actor(options=["--wait-for", "soon"])
    before = client("gethostbyname('soon.appswitch')")
    assert client("getaddrinfo('soon', 80, AF_INET, SOCK_STREAM)[0][4][0]") == before
    assert client("outcome_of(lambda: getaddrinfo('soon', 80, AF_INET6)) and 'none'") == "none"
    server = actor("soon")
    server("l = listen(80)")
    assert client("gethostbyname('soon')") == before
    # To those who do not wait for it the name is unknown until then.
    assert "soon2" not in str(actor()("outcome_of(lambda: gethostbyname('soon2'))"))


@pytest.mark.slow
def test_any_port_of_a_name_may_be_waited_for(shared: Switch, actor: Start) -> None:
    client = actor(options=["--wait-for", "any-port"])
    client.begin("[hear('any-port', port) for port in (5001, 5002)]")
    assert is_waiting(client)
    server = actor("any-port")
    server("greet(listen(5001), 'one')")
    assert is_waiting(client)
    server("greet(listen(5002), 'two')")
    assert client.end() == ["one", "two"]


@pytest.mark.slow
def test_a_nonblocking_connect_is_parked_too(shared: Switch, actor: Start) -> None:
    client = actor(options=["--wait-for", "held"])
    client.begin("s, code = begin_call(gethostbyname('held'), 80)")
    assert is_waiting(client)
    server = actor("held")
    server("l = listen(80)")
    assert client.end() is None
    assert client("code in (0, 'EINPROGRESS')") is True
    server("c, _ = take(l); c.sendall(b'x')")
    assert client("select.select([s], [], [], TIMEOUT)[0] and s.recv(1).decode()") == "x"


@pytest.mark.slow
def test_the_time_is_limited(shared: Switch, actor: Start) -> None:
    server = actor("half")
    server("l = listen(81)")
    waits = ["--wait-for", "half:80", "--wait-for", "nobody-at-all", "--wait-timeout", "0.5"]
    client = actor(options=waits)
    assert client("outcome('half', 80)") == "ECONNREFUSED"
    assert client("outcome('nobody-at-all', 80)") == "EHOSTUNREACH"
    client("s = socket(); s.settimeout(None); s.setsockopt(SOL_SOCKET, SO_SNDTIMEO, struct.pack('qq', 0, 200000))")
    client = actor(options=["--wait-for", "nobody-at-all"])
    client("s = socket(); s.setsockopt(SOL_SOCKET, SO_SNDTIMEO, struct.pack('qq', 0, 200000))")
    assert client.errno("s.connect((gethostbyname('nobody-at-all'), 80))") in ("EINPROGRESS", "EAGAIN")


@pytest.mark.slow
def test_only_what_is_named_is_waited_for(shared: Switch, actor: Start) -> None:
    server = actor("there")
    server("l = listen(81)")
    client = actor(options=["--wait-for", "there:82", "--wait-for", "elsewhere:80"])
    assert client("outcome('there', 80)") == "ECONNREFUSED"
    assert client("outcome('100.64.99.99', 80)") == "EHOSTUNREACH"


@pytest.mark.slow
@pytest.mark.security
def test_policy_is_not_waited_for(shared: Switch, actor: Start) -> None:
    server = actor("grouped", tags=["group=1"])
    server("l = listen(80)")
    client = actor(options=["--wait-for", "grouped:80"], tags=["group=2"])
    assert client("outcome('grouped', 80)") == "EACCES"


@pytest.mark.slow
def test_one_may_wait_for_one_s_own_address(shared: Switch, actor: Start) -> None:
    """Programs of one virtual IP reach each other over loopback; so does the wait."""
    client = actor("front", ip="10.81.9.9", options=["--wait-for", "back:5432"])
    client.begin("hear('127.0.0.1', 5432)")
    assert is_waiting(client)
    back = actor("back", ip="10.81.9.9")
    back("greet(listen(5432, '127.0.0.1'), 'own')")
    assert client.end() == "own"


@pytest.mark.slow
def test_a_signal_interrupts_the_call_but_not_the_connection_attempt(shared: Switch, actor: Start) -> None:
    """As natively: connect() gives EINTR, the socket goes on, and SO_ERROR tells what became of it. So Python does."""
    client = actor(options=["--wait-for", "struck", "--wait-for", "nobody", "--wait-timeout", "60"])
    client("import signal; signal.signal(signal.SIGUSR1, lambda *_: os.write(2, b'struck\\n'))")
    client.begin("hear('struck', 80)")
    assert is_waiting(client)
    for count in (1, 2):
        os.kill(client.pid, signal.SIGUSR1)
        wait_until(lambda: client.program.errors().count("struck") == count, lambda: f"signal {count}")  # noqa: B023
        assert client.still_busy(0.3)  # in poll(2) by now
    server = actor("struck")
    server("greet(listen(80), 'after all')")
    assert client.end() == "after all"


def park_a_parent(actor: Start, name: str) -> tuple[Actor, int, Actor]:
    """Return a client that waits for `name`, the pid of its child, and the server, which does not listen yet.

    Like Node, the client handles both SIGTERM and SIGCHLD with SA_RESTART.
    """
    client = actor(options=["--wait-for", name])
    client("import signal, subprocess; child = subprocess.Popen(['cat'], stdin=subprocess.PIPE)")
    for number in (signal.SIGTERM, signal.SIGCHLD):
        client(f"signal.signal({number}, lambda *_: None); signal.siginterrupt({number}, False)")
    child = client("child.pid")
    client.begin(f"s, code = begin_call(gethostbyname({name!r}), 80)")
    assert is_waiting(client)
    return client, child, actor(name)  # the server's start gives the switch time to receive the call


@pytest.mark.slow
@pytest.mark.parametrize("ending", [signal.SIGKILL, signal.SIGINT], ids=["alone", "as by Ctrl-C"])
def test_the_exit_of_a_child_is_no_request_to_exit(actor: Start, ending: int) -> None:
    client, child, server = park_a_parent(actor, f"after-child-{ending}")
    os.kill(child, ending)
    if ending == signal.SIGKILL:
        assert client.still_busy(1)
        server("l = listen(80)")
    client.end()
    assert client("code, pending_error(s)") == ["EINPROGRESS", None]


@pytest.mark.slow
def test_an_interruption_without_a_handler_is_no_request_to_exit(actor: Start) -> None:
    """A traced thread is also woken by the signals that it ignores, and by its tracer."""
    client = actor(options=["--wait-for", "never-up", "--restart-calls", "always"])
    client("import signal; signal.signal(signal.SIGTERM, lambda *_: None)")
    client.begin("begin_call(gethostbyname('never-up'), 80)[1]")
    assert is_waiting(client)
    os.kill(client.pid, signal.SIGWINCH)
    assert client.still_busy(1)
    os.kill(client.pid, signal.SIGTERM)
    assert client.end() in ("EINPROGRESS", "EINTR")


@pytest.mark.slow
@pytest.mark.extended
@pytest.mark.skipif(os.geteuid() != 0, reason="real-time scheduling needs root")
def test_the_exit_of_a_child_is_remembered_until_its_parent_runs(actor: Start) -> None:
    """The test occupies the client's processor for longer than the interval of the switch's checks."""
    client, child, server = park_a_parent(actor, "busy-machine")
    processor = {max(os.sched_getaffinity(0))}
    os.sched_setaffinity(client.pid, processor)

    def kill_and_spin() -> None:
        os.sched_setaffinity(0, processor)
        os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(1))
        os.kill(child, signal.SIGKILL)
        end = time.monotonic() + 0.8
        while time.monotonic() < end:
            pass

    with ThreadPoolExecutor() as threads:
        threads.submit(kill_and_spin).result()
    assert client.still_busy(1)
    server("l = listen(80)")
    client.end()


@pytest.mark.slow
@pytest.mark.parametrize("transport", ["unix", "tcp"])
def test_a_connect_with_a_timeout_succeeds_after_a_signal(actor: Start, transport: str) -> None:
    """Python makes such a socket non-blocking, and reads SO_ERROR after EINTR."""
    name = f"timed-{transport}"
    client = actor(options=["--wait-for", name, "--transport", transport])
    client("import signal; signal.signal(signal.SIGUSR1, lambda *_: os.write(2, b'handled'))")
    client.begin(f"create_connection(({name!r}, 80), timeout=60).recv(5).decode()")
    assert is_waiting(client)
    server = actor(name)  # this gives the switch time to receive the call
    os.kill(client.pid, signal.SIGUSR1)
    wait_until(lambda: "handled" in client.program.errors(), lambda: "the signal")
    server("greet(listen(80), 'hello')")
    assert client.end() == "hello"


@pytest.mark.slow
def test_a_call_that_a_signal_ended_may_be_made_again(shared: Switch, actor: Start) -> None:
    client = actor(options=["--wait-for", "again"])
    client("libc = ctypes.CDLL(None, use_errno=True); address = inet_aton(gethostbyname('again'))")
    client("raw = struct.pack('=HH', AF_INET, htons(80)) + address + bytes(8); s = socket()")
    client("import signal; signal.signal(signal.SIGUSR1, lambda *_: None)")
    connect = "-libc.connect(s.fileno(), raw, 16) and errno.errorcode[ctypes.get_errno()]"
    client.begin(connect)
    assert is_waiting(client)
    os.kill(client.pid, signal.SIGUSR1)
    assert client.end() == "EINTR"
    client.begin(connect)
    assert is_waiting(client)
    server = actor("again")
    server("l = listen(80)")
    assert client.end() == 0
    assert server("take(l)[0].getpeername()[1] > 0") is True


@pytest.mark.slow
@pytest.mark.parametrize(
    ("loop", "option"),
    [
        ("restarting", "--restart-calls=never"),
        ("interrupting", "--restart-calls=never"),
        ("blocking", "--restart-calls=never"),
        ("interrupting", "--restart-calls=always"),
        ("interrupting", "--generator=ptrace"),
    ],
)
def test_sigterm_ends_an_event_loop_that_is_parked(
    shared: Switch, actor: Start, python: str, loop: str, option: str
) -> None:
    options = ["--wait-for=absent", "--wait-timeout=1h", option]
    program = shared.run([python, "-c", source("event_loops"), loop], options=options)
    program.wait_output("connecting")
    has_call = _is_parked if option == "--generator=ptrace" else _connects
    wait_until(lambda: has_call(program.pid), lambda: f"a connect(): {program}")
    actor()("outcome('localhost', 1)")  # this gives the switch time to receive the call
    program.send_signal(signal.SIGTERM)
    assert program.wait() == 0


@pytest.mark.slow
@pytest.mark.parametrize(("generator", "server"), [("seccomp", {"ip": "10.81.2.4"}), ("ptrace", {})])
def test_connects_wait_in_the_background(shared: Switch, actor: Start, generator: str, server: dict[str, str]) -> None:
    name = f"behind-{generator}"
    client = actor(options=[f"--wait-for={name}", "--wait-in-background", f"--generator={generator}"])
    client(f"address = gethostbyname({name!r}); begin_call(address, 80)[0].close()")
    client("s, code = begin_call(address, 80); mapped, _ = begin_call('::ffff:' + address, 80)")
    assert client("code, events(s, timeout=0.1), s.getsockopt(IPPROTO_TCP, TCP_SYNCNT)") == ["EINPROGRESS", 0, 127]
    assert client("outcome_of(lambda: create_connection((address, 80), timeout=0.1))") == "timed out"
    client.begin("blocking = socket(); blocking.setblocking(True); blocking.connect((address, 80))")
    assert client.still_busy(0.3)
    started = actor(name, **server)
    started("l = listen(80); accepted = [take(l)[0] for _ in range(3)]; [c.send(b'x') for c in accepted]")
    client.end()
    assert client("[events(c) and pending_error(c) for c in (s, mapped)]") == [None, None]
    assert client("[events(c, select.POLLIN) and c.recv(1).decode() for c in (s, mapped, blocking)]") == ["x"] * 3
    assert started("events(l, select.POLLIN, timeout=0.1)") == 0  # the two that gave up do not arrive


@pytest.mark.slow
@pytest.mark.security
def test_a_wait_in_the_background_ends_at_the_timeout_or_by_the_policy(shared: Switch, actor: Start) -> None:
    hurried = actor(options=["--wait-for=absent", "--wait-in-background", "--wait-timeout=0.2"])
    hurried("s, code = begin_call(gethostbyname('absent'), 80)")
    assert hurried("code, events(s) and pending_error(s)") == ["EINPROGRESS", "EHOSTUNREACH"]
    denied = actor(options=["--wait-for=closed-group", "--wait-in-background"], tags=["group=2"])
    denied("s, code = begin_call(gethostbyname('closed-group'), 80)")
    actor("closed-group", tags=["group=1"])("l = listen(80)")
    assert denied("code, events(s) and pending_error(s)") == ["EINPROGRESS", "EACCES"]


@pytest.mark.slow
def test_a_program_may_be_killed_while_it_waits(shared: Switch, actor: Start) -> None:
    client = actor(options=["--wait-for", "killed"])
    client.begin("hear('killed', 80)")
    assert is_waiting(client)
    client.close()
    server, other = actor("killed"), actor()
    server("greet(listen(80), 'well')")
    assert other("hear('killed', 80)") == "well"
    assert shared.cli("status", "-o", "json")["counters"]["faults"] == 0


@pytest.mark.extended
def test_invalid_options_get_an_error_message(shared: Switch) -> None:
    for words, said in (
        (("--wait-for", "db:0"), "--wait-for takes NAME or NAME:PORT"),
        (("--wait-for", "db:x"), "--wait-for takes NAME or NAME:PORT"),
        (("--wait-for", "no spaces"), "cannot be a name"),
        (("--wait-timeout", "soon"), "--wait-timeout takes a number of seconds"),
        (("--wait-timeout", "-1"), "--wait-timeout takes a number of seconds"),
        (("--wait-timeout", "nan"), "--wait-timeout takes a number of seconds"),
    ):
        done = shared.check(["true"], options=words, status=125)
        assert said in done.stderr
        assert len(done.stderr.splitlines()) == 1
