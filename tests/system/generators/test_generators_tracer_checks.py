"""What a tracer checks before it touches a process, and a worker whose tracer has gone."""

import errno
import os
import signal
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest

from appswitch.linux import libc
from appswitch.linux.events.timers import Timers
from appswitch.linux.process import procfs
from appswitch.model.serving.wait_budget import WaitBudget
from appswitch.trap.generators.ptrace import PtraceGenerator
from appswitch.trap.tracer import injection, process
from appswitch.trap.tracer.tracees import Scope, Tracees

pytestmark = pytest.mark.security

PR_SET_SECUREBITS, SECBIT_NO_SETUID_FIXUP = 28, 4
TWO_THREADS = "import os, threading; threading.Thread(target=os.read, args=(0, 1)).start(); os.write(1, b'.')"


def attach(pid, namespace):
    """Return the threads that a tracer for this namespace attaches to. Its own exit releases them."""
    tracees = Tracees(Scope(namespace, os.getuid(), lambda _: True))
    with ThreadPoolExecutor(1) as tracer:
        tracer.submit(tracees.attach_process, pid).result()
    return tracees.threads


def test_a_tracer_attaches_to_all_threads_but_only_within_its_program():
    command = [sys.executable, "-S", "-c", TWO_THREADS]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as child:
        child.stdout.read(1)
        namespace = procfs.network_namespace(child.pid)
        with pytest.raises(PermissionError, match="not part of the program"):
            attach(child.pid, namespace + 1)
        assert len(attach(child.pid, namespace)) == 2


def test_a_tracer_sends_nothing_through_a_network_socket_in_place_of_its_own():
    with socket.socket(type=socket.SOCK_DGRAM) as swapped:
        swapped.bind(("127.0.0.1", 0))
        swapped.connect(swapped.getsockname())
        with pytest.raises(OSError, match=os.strerror(errno.EBADF)):
            injection._send(os.getpid(), swapped.fileno(), swapped.fileno())


def test_a_worker_neither_retries_nor_receives_once_the_tracer_has_exited():
    tracer, ours = socket.socketpair(type=socket.SOCK_SEQPACKET)
    tracer.close()
    timers = Timers()
    with closing(PtraceGenerator(ours.detach(), timers, WaitBudget(is_owner=False))) as generator:
        assert timers.next_timeout() is None
        assert generator.receive() is None


@pytest.mark.slow
@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_a_tracer_that_would_keep_roots_capabilities_traces_no_other_user():
    with ThreadPoolExecutor(1) as tracer:  # the bits belong to that thread alone
        tracer.submit(libc.call, "prctl", PR_SET_SECUREBITS, SECBIT_NO_SETUID_FIXUP, 0, 0, 0).result()
        with pytest.raises(PermissionError, match="SECBIT_NO_SETUID_FIXUP"):
            tracer.submit(process.seize, os.getpid(), 65534).result()


def test_a_signal_of_one_thread_does_not_hide_the_stop_of_another() -> None:
    script = Path(__file__).with_name("src") / "two_stops.py"
    result = subprocess.run([sys.executable, script], capture_output=True, text=True, check=False)
    assert result.stdout.split() == [str(int(signal.SIGUSR1)), "True"], result
