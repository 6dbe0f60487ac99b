"""What the supervisor hands to its successor, and how nothing of it is lost on the way."""

import ipaddress
import json
import os
import signal
import socket
from collections.abc import Callable

import pytest

from appswitch.control.channel import codec
from appswitch.control.channel.messages import Keep
from appswitch.model.options.exposure import PublishedSocket
from appswitch.switch.fd_store import StoredItem, with_prefix
from appswitch.switch.loop import SupervisorLoop
from appswitch.switch.program_request import check_request
from appswitch.switch.registry import ProgramEntry, Registry
from appswitch.switch.supervisor.children.child import receive
from appswitch.switch.supervisor.children.forks import Forks

RANGE = ipaddress.IPv4Network("100.64.0.0/10")


def entry() -> ProgramEntry:
    registry = Registry(RANGE)
    message = {
        "name": "web",
        "tags": ["group=1", "group=2"],
        "argv": ["nginx", "\udcff"],
        "options": {"wait_for": ["db:5432"], "transport": "tcp"},
    }
    found = registry.claim(check_request(message, message["argv"]), uid=1000, pid=7)
    found.attached, found.since, found.worker, found.device = True, 12.5, 3, "tun"
    found.fds = {"ports": [9], "listener": [10], "device": [11], "acceptors": [12, 13], "diags": [14, 15], "dns": []}
    found.places = [PublishedSocket("0.0.0.0", 8080, 80)]
    return found


def test_a_registry_is_resumed_from_saved_state() -> None:
    one = entry()
    document = json.loads(json.dumps(one.document()))
    kept = {
        f"program/{one.number}": StoredItem(document, [9, 10, 11, 12, 13, 14, 15]),
        "numbers": StoredItem({"next": 9}),
    }
    registry = Registry(RANGE)
    registry.resume(kept)
    assert registry.entries == {one.number: one}
    assert registry.claim(check_request({"name": "other"}), uid=1000, pid=8).number == 9


def test_items_are_found_below_a_prefix() -> None:
    kept = {"worker/0/a": StoredItem({"number": 1}), "worker/1/b": StoredItem({"number": 2}), "workers": StoredItem()}
    assert with_prefix(kept, "worker/") == {"0/a": StoredItem({"number": 1}), "1/b": StoredItem({"number": 2})}


def test_a_message_stays_in_the_socket_until_it_is_handled() -> None:
    """A supervisor that dies over it leaves it to its successor, with its descriptors."""
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with ours, theirs, open(os.devnull) as null:
        for number in (1, 2):
            codec.send(theirs, Keep("key", [null.fileno()], number))
        messages = receive(ours, "child")
        message = next(messages)
        assert message.number == 1
        assert json.loads(ours.recv(100, socket.MSG_PEEK))["number"] == 1, "as if this process died now"
        os.close(*message.fds)
        messages.close()
        found = list(receive(ours, "child"))
        assert [message.number for message in found] == [2]
        os.close(*found[0].fds)
        theirs.close()
        with pytest.raises(EOFError):
            next(receive(ours, "child"))


@pytest.mark.parametrize(("body", "code"), [(lambda: os._exit(9), 9), (lambda: signal.raise_signal(9), -9)])
def test_a_spawned_process_is_reaped_and_reported(body: Callable[[], object], code: int) -> None:
    loop, exits = SupervisorLoop(), []
    process = Forks(loop, lambda: None).spawn("test", body, [], on_exit=exits.append)
    while not exits:
        assert loop.turn(60)
    assert [status.code for status in exits] == [code]
    assert not os.path.exists(f"/proc/{process.pid}")
    assert not os.path.lexists(f"/proc/self/fd/{process.pidfd}")


def test_a_fork_is_awaited_until_it_closes_inherited_descriptors() -> None:
    loop, called = SupervisorLoop(), []
    forks = Forks(loop, lambda: None)
    forks.after_children_closed(lambda: called.append("at once"))
    assert called == ["at once"]
    read, write = os.pipe()
    os.set_inheritable(write, True)

    def fork(body: Callable[[], object]) -> int:
        return forks.fork("test", body, [read])

    pid = fork(lambda: os.read(read, 1))
    forks.after_children_closed(lambda: called.append("closed"))
    assert called == ["at once"], "it is the loop that hears of it"
    while len(called) < 2:
        loop.turn(60)
    os.close(write)  # only the forked process had another, and it has closed it
    assert os.read(read, 1) == b""
    os.close(read)
    os.waitpid(pid, 0)
