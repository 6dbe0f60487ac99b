"""Programs use rings with `--io-uring`: in threads, under signals, and across restarts of the switch."""

import json
import os
import signal
import time
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from appswitch.linux.process import closing, procfs
from appswitch.trap import ring_creators
from support.program import wait_until
from system.kernel.using import KERNEL, need_hooks
from system.rings.using import OPTION, SOURCES, with_rings
from system.service.acting import start_actor

pytestmark = pytest.mark.slow


def workers(switch):
    return [row["pid"] for row in switch.ask("status")["processes"] if row["role"].startswith("worker")]


def children(pids):
    found = []
    for pid in pids:
        with suppress(FileNotFoundError, ProcessLookupError):  # a worker without a program exits after a while
            found += map(int, Path(f"/proc/{pid}/task/{pid}/children").read_text().split())
    return found


def next_children(pids):
    """Return the children that appear next, within a second. It never sleeps, because a creator answers at once."""
    known, deadline = set(children(pids)), time.monotonic() + 1
    while not (new := set(children(pids)) - known) and time.monotonic() < deadline:
        pass
    return new


def test_inspect_names_the_option_once_a_ring_is_denied(shared, actor, ring_actor):
    program = with_rings(actor("plain"))
    assert OPTION not in shared.cli("inspect", "plain")
    assert program.errno("Ring()") == "ENOSYS"
    wait_until(lambda: f"{OPTION} allows it" in shared.cli("inspect", "plain"), lambda: "the option in `inspect`")
    assert ring_actor("ringing")("read_file()") == "hello"
    [row] = shared.cli("inspect", "ringing", "-o", "json")["programs"]
    assert (row["options"]["io_uring"], row["io_uring_denied"]) == (True, False)


def test_results_are_the_native_ones(ring_actor, native):
    program = ring_actor()
    attach, cooperative, flag = 1 << 5, 1 << 8, 1 << 9
    for code in (
        "Ring(entries=100).params.raw.hex()",
        f"(ring := Ring({cooperative | flag})).params.raw.hex(), read_file(ring)",
        f"os.dup2(ring.fd, 99), (ring := Ring({attach}, attached=99)).params.raw.hex(), read_file(ring)",
        f"[result_of(Ring, {attach}, 4, fd) for fd in (0, 999, -1)]",
        "os.get_inheritable(Ring().fd)",
        f"result_of(Ring, {flag})",
        "result_of(Ring, 1 << 30)",
        "result_of(Ring, 0, 0)",
        "result_of(Ring, 0, 1 << 20)",
        "result_of(system_call, SETUP, 1, 8)",
        "[result_of(system_call, REGISTER, fd, PROBE, memory(bytes(24)), 1) for fd in (0, 999)]",
        "result_of(system_call, REGISTER, Ring().fd, PROBE, memory(bytes(4096)), 257)",
        "import resource; resource.setrlimit(resource.RLIMIT_NOFILE, (3, 3))",
        "result_of(Ring)",
    ):
        assert program(code) == native(code), code


def test_flags_that_a_ring_would_lack_are_refused(ring_actor):
    single_issuer, deferred = 1 << 12, 1 << 13
    code = f"[result_of(Ring, flags) for flags in {single_issuer, single_issuer | deferred}]"
    assert ring_actor()(code) == ["EINVAL"] * 2


def test_many_threads_get_rings_and_no_process_remains(shared, ring_actor):
    count = 5 * ring_creators.MAX_CREATORS
    assert ring_actor()(f"in_threads(read_file, {count})") == ["hello"] * count
    wait_until(lambda: not children(workers(shared)), lambda: "the end of the creators")


@pytest.mark.security
def test_a_stalled_creator_delays_only_its_own_call(shared, ring_actor):
    program = ring_actor()
    program("import itertools; results = (result_of(lambda: Ring().close()) for _ in itertools.count())")
    program(
        "failures = []; thread = threading.Thread(target=lambda: failures.append(next(filter('done'.__ne__, results))))"
    )
    program("thread.start()")

    def stall_creator():
        for pid in next_children(workers(shared)):
            with suppress(ProcessLookupError, FileNotFoundError):
                os.kill(pid, signal.SIGSTOP)
                assert program("read_file()") == "hello"  # meanwhile the worker has ended it, if it has answered
                if procfs.status(pid)["State"].startswith("T"):
                    return pid
        return None

    os.kill(wait_until(stall_creator, lambda: "a creator that has not answered"), signal.SIGKILL)
    assert program("thread.join() or failures") == ["ENOMEM"]


def test_completions_lose_no_connection(ring_actor):
    server, client = ring_actor("busy"), ring_actor()
    server("listener = socket.create_server(('', 80))")
    server.begin("serve_during_completions(listener, 300)")
    assert client("sum(socket.create_connection(('busy', 80)).recv(1) == b'!' for _ in range(300))") == 300
    server.end()


def test_an_application_file_has_the_key(shared, python):
    (folder := shared.work / "rings").mkdir()
    (folder / "ring.py").write_bytes((SOURCES / "ring.py").read_bytes())
    command = json.dumps([python, "-Bc", "import ring; print(ring.read_file())"])
    (folder / "app.toml").write_text(f"[reader]\nonce = {command}\nio-uring = true\n")
    assert "hello" in shared.control("app", "up", user=shared.mode.program_owner, cwd=folder, status=0).stdout


@pytest.mark.parametrize(("restarts", "options"), [(True, []), (False, ["--restart-calls=always"])])
def test_frequent_signals_neither_fail_nor_leak_a_ring(ring_actor, restarts, options):
    program = ring_actor(options=options)
    cycle = "[(ring := Ring()).probe() and read_file(ring), ring.close()][0]"
    assert program(f"under_timer(lambda: [{cycle} for _ in range(20)], restarts={restarts})") == ["hello"] * 20
    assert program("count_rings()") == 0


def test_an_ignored_signal_does_not_end_a_traced_wait(ring_actor, native):
    code = "wait_during_ignored_signals(0.2)"
    assert ring_actor(options=["--restart-calls=always"])(code) == native(code) == "ETIME"


def test_a_ring_reads_and_writes_a_connection_and_is_traced(ring_actor):
    server, client = ring_actor("server"), ring_actor(options=["--trace"])
    server("listener = socket.create_server(('', 80))")
    client("sock = socket.create_connection(('server', 80)); Ring().do(WRITE, sock.fileno(), memory(b'hello'), 5)")
    assert server("Ring().read((sock := listener.accept()[0]).fileno(), RECV)") == "hello"
    client.program.wait_output(r"io_uring_setup\(4\) = \d+")


@pytest.mark.extended
def test_rings_survive_the_switchs_restarts(switch, actor_file, python):
    program = with_rings(start_actor(switch, actor_file.parent, python, options=[OPTION]))
    denied = with_rings(start_actor(switch, actor_file.parent, python, "denied"))
    denied.errno("Ring()")
    listed = program("(ring := Ring()).probe()")

    def kill_workers_during_a_call():
        creator, *_ = wait_until(lambda: children(workers(switch)), lambda: "a creator")
        for pid in workers(switch):
            os.kill(pid, signal.SIGKILL)
        wait_until(lambda: not Path(f"/proc/{creator}/fd/3").exists(), lambda: "the end of the creator")

    program.begin("len([Ring().close() for _ in range(100)])")
    kill_workers_during_a_call()
    assert program.end() == 100
    for restart in (lambda: None, lambda: switch.cli("up", "--upgrade"), switch.restart):
        restart()
        assert program("ring.probe(), read_file(ring), read_file(), 16 in Ring().refused()") == [
            listed,
            "hello",
            "hello",
            True,
        ]
        assert OPTION in switch.cli("inspect", "denied")
    program.close()
    denied.close()


@contextmanager
def starved(pid):
    """Let a process run only while this thread, which moves to the same CPU, does not. Yield what ends that early."""
    own, allowed = os.sched_getaffinity(0), os.sched_getaffinity(pid)

    def resume():
        os.sched_setaffinity(pid, allowed - {min(allowed)} or allowed)
        os.sched_setscheduler(pid, os.SCHED_OTHER, os.sched_param(0))

    os.sched_setscheduler(pid, os.SCHED_IDLE, os.sched_param(0))
    os.sched_setaffinity(pid, {min(allowed)})
    os.sched_setaffinity(0, {min(allowed)})
    try:
        yield resume
    finally:
        os.sched_setaffinity(0, own)
        resume()
        os.sched_setaffinity(pid, allowed)


def is_installing(pid):
    """Return whether a worker waits in SECCOMP_IOCTL_NOTIF_ADDFD for a program to take a descriptor."""
    return procfs.read_text(f"/proc/{pid}/syscall").split()[2:3] == ["0x40182103"]


def spin_until(condition, seconds=1.0):
    """Return the condition's first true value, or None after a timeout. Sleeping would let a starved process run."""
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        if value := condition():
            return value
    return None


@pytest.mark.extended
def test_a_worker_that_is_killed_while_it_installs_a_ring_fails_no_call(switch, actor_file, python):
    program = with_rings(start_actor(switch, actor_file.parent, python, options=[OPTION]))
    pid = program("os.getpid()")

    def kill_during_a_call():
        pids = workers(switch)
        with starved(pid):
            program.begin("Ring().close()")
            if worker := spin_until(lambda: next(filter(is_installing, pids), None)):
                os.kill(worker, signal.SIGKILL)
                spin_until(lambda: False, 0.4)  # meanwhile its successor looks for open calls
        program.end()
        return worker

    wait_until(kill_during_a_call, lambda: "a worker that installs a ring")
    assert program("read_file(), count_rings()") in (["hello", 0], ["hello", 1])
    program.close()


@pytest.mark.extended
def test_a_signal_between_installation_and_answer_leaks_no_ring(switch, actor_file, python):
    program = with_rings(start_actor(switch, actor_file.parent, python, options=[OPTION]))
    program("import signal; signal.signal(signal.SIGUSR1, lambda *_: None); signal.siginterrupt(signal.SIGUSR1, False)")
    pid, pids = program("os.getpid()"), workers(switch)

    def has_ring():
        return closing.RING_LINK in procfs.links(pid).values()

    def signal_before_the_answer():
        with starved(pid) as resume:
            program.begin("Ring().close()")
            if worker := spin_until(lambda: next(filter(is_installing, pids), None)):
                with starved(worker):
                    resume()
                    if was_in_time := spin_until(has_ring):
                        os.kill(pid, signal.SIGUSR1)
                        spin_until(lambda: int(procfs.status(pid)["ShdPnd"], 16) == 0)
        program.end()
        return worker and was_in_time

    wait_until(signal_before_the_answer, lambda: "a signal before the answer")
    assert program("count_rings()") == 0
    program.close()


@pytest.mark.extended
def test_rings_connect_hosts_under_the_kernel_generator(hosts, actor_on):
    need_hooks()
    one, two = lab = hosts(2)
    lab.up()
    server, client = (
        with_rings(actor_on(host, name, ip=ip, options=[*KERNEL, OPTION]))
        for host, name, ip in ((one, "server", "10.99.7.1"), (two, "client", "10.99.7.2"))
    )
    server("listener = socket.create_server(('', 80)); ring = Ring()")
    connect = "Ring().connect((sock := socket.socket()).fileno(), '10.99.7.1', 80)"
    wait_until(lambda: client.errno(connect) is None, lambda: "a connection")
    client("Ring().do(SEND, sock.fileno(), memory(b'hello'), 5)")
    fd, peer = server("ring.accept(listener.fileno())")
    assert (peer, server(f"ring.read({fd}, RECV)")) == ("10.99.7.2", "hello")
