"""A program's close() is a socket's last one, even if it runs the moment that the worker has answered."""

import os
from contextlib import ExitStack, closing, suppress

import pytest

from system.service.acting import source, start_actor
from system.service.killing import kill, status

pytestmark = pytest.mark.extended


def run_before_the_switch(switch, actor, other):
    """Put all on one processor. Where real-time priorities are allowed, `actor` then preempts the others every time."""
    processor = {min(os.sched_getaffinity(0))}
    for pid in (*switch.processes(), actor.pid, other.pid):
        with suppress(ProcessLookupError):
            os.sched_setaffinity(pid, processor)
    with suppress(PermissionError):
        os.sched_setscheduler(actor.pid, os.SCHED_FIFO, os.sched_param(2))
        os.sched_setscheduler(status(switch)[0]["worker-0"], os.SCHED_FIFO, os.sched_param(1))


@pytest.mark.parametrize(
    ("generator", "transport", "workers"), [("seccomp", "unix", "1"), ("seccomp", "tcp", "2"), ("ptrace", "tcp", "1")]
)
def test_no_copy_outlives_a_call(new_switch, actor_file, python, generator, transport, workers):
    switch = new_switch()
    switch.up("--workers", workers)
    options = "--generator", generator, "--transport", transport
    with ExitStack() as actors:

        def start(port):
            actor = actors.enter_context(
                closing(start_actor(switch, actor_file.parent, python, "app", options=options))
            )
            actor(source("closing"))
            actor(f"server = listen({port})")
            return actor

        program = start(80)
        peer = start(81)
        run_before_the_switch(switch, program, peer)
        for polls in (False, True):
            program.begin(f"accept_and_close(server, {polls})")
            peer("for _ in range(ROUNDS): read_all(call('127.0.0.1', 80))")
            assert program.end() == 0
        assert program("calls_with_survivors(('127.0.0.1', 81))") == []


@pytest.mark.parametrize("generator", ["seccomp", "ptrace"])
def test_a_childs_listener_lives_as_long_as_its_parents_socket(new_switch, actor_file, python, generator):
    switch = new_switch()
    switch.up("--workers", "2")
    with (
        closing(start_actor(switch, actor_file.parent, python, "web", options=("--generator", generator))) as parent,
        closing(start_actor(switch, actor_file.parent, python)) as client,
    ):
        parent("server = socket(); server.bind(('', 80)); in_child(server.listen)")
        client("waiting = call('web', 80)")
        kill(switch, "worker-0", "worker-1")
        switch.up("--upgrade")
        parent("in_child(lambda: server.listen() or take(server)[0].send(b'hello'))")
        assert client("read_all(waiting)") == "hello"
        parent("server.close()")
        parent("socket().getsockname()")  # its worker has had its turn after that
        assert client.errno("call('web', 80)") == "ECONNREFUSED"


def test_duplicates_share_a_listener_in_a_process_that_is_not_dumpable(actor):
    program = actor("undumpable")
    program("import ctypes")
    assert program("ctypes.CDLL(None).prctl(4, 0)") == 0  # PR_SET_DUMPABLE
    program("server = socket(); server.bind(('', 80))")
    program("with server.dup() as duplicate: duplicate.listen()")
    program("client = call('127.0.0.1', 80); take(server)[0].send(b'hello')")
    assert program("client.recv(5).decode()") == "hello"
