"""The ring of the workers' process ids, and what a child said before it died."""

import os
import socket
from pathlib import Path

from appswitch.control.channel import codec, messages
from appswitch.peer.handoff import Peers
from appswitch.switch.supervisor.children.child import PidRing, receive, receive_remaining

#: Above every process id that Linux gives (2^22, proc(5)): none is this process's own, which counts as entered.
FIRST = 2**22 + 1


def entered(path: Path) -> set[int]:
    peers = Peers(str(path))
    peers._read()
    return peers._pids - {os.getpid()}


def test_the_ring_remembers_a_thousand_worker_pids(tmp_path: Path) -> None:
    ring = PidRing()
    ring.open(str(tmp_path / "pids"))
    for pid in range(FIRST, FIRST + 999):
        ring.add(pid)
    ring = PidRing(ring.count)
    ring.open(str(tmp_path / "pids"))
    ring.add(FIRST + 999)
    assert entered(tmp_path / "pids") == set(range(FIRST, FIRST + 1000))


def test_the_newest_pid_replaces_the_oldest(tmp_path: Path) -> None:
    ring = PidRing()
    ring.open(str(tmp_path / "pids"))
    for pid in range(FIRST, FIRST + 5000):
        ring.add(pid)
    assert entered(tmp_path / "pids") == set(range(FIRST + 5000 - 4096, FIRST + 5000))


def _line() -> tuple[socket.socket, socket.socket]:
    return socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)


def test_a_childs_messages_are_read_though_it_died_with_unread_input() -> None:
    """The kernel tells of these by ECONNRESET, ahead of what the child had said."""
    ours, its = _line()
    with ours, open(os.devnull) as file:
        for number in range(3):
            codec.send(its, messages.Keep("key", [file.fileno()], number))
        ours.send(b"unread")
        its.close()
        heard = list(receive_remaining(ours, "worker-0"))
        assert [message.number for message in heard] == [0, 1, 2]
        for message in heard:
            os.close(*message.fds)


def test_a_child_may_die_while_its_messages_are_read() -> None:
    ours, its = _line()
    with ours:
        codec.send(its, messages.Attached(0))
        codec.send(its, messages.Attached(1))
        ours.send(b"unread")
        words = receive(ours, "worker-0")
        assert next(words).number == 0
        its.close()
        assert [message.number for message in receive_remaining(ours, "worker-0")] in ([0, 1], [1])
        words.close()


def test_workers_that_come_and_go_do_not_push_the_others_out(tmp_path: Path) -> None:
    ring = PidRing()
    ring.open(str(tmp_path / "pids"))
    ring.add(FIRST)
    for pid in range(FIRST + 1, FIRST + 5000):
        ring.add(pid)
        ring.retire(pid)
    assert entered(tmp_path / "pids") >= {FIRST, *range(FIRST + 4900, FIRST + 5000)}


def test_a_worker_that_keeps_restarting_does_not_push_a_running_one_out(tmp_path: Path) -> None:
    ring = PidRing()
    ring.open(str(tmp_path / "pids"))
    for pid in range(FIRST, FIRST + 5000):
        ring.add(pid, running={FIRST, pid})
    assert entered(tmp_path / "pids") == {FIRST, *range(FIRST + 5000 - 4095, FIRST + 5000)}
