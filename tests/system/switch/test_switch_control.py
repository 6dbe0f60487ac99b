"""The control socket's clients: time limits without a clock of their own, and what is told to whom."""

import gc
import os
import socket
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from appswitch.control import wire
from appswitch.control.errors import SwitchError
from appswitch.switch.loop import SupervisorLoop
from appswitch.switch.supervisor import control
from appswitch.switch.supervisor.control import CLIENT_TIMEOUT, ControlClient, ControlServer


class Desk:
    """A control socket whose requests are noted and answered with what they say."""

    def __init__(self, path: str) -> None:
        self.path = path
        self.loop = SupervisorLoop()
        self.late: list[ControlClient] = []
        self.gone: list[ControlClient] = []
        self.asked: list[wire.Message] = []
        listener = control.listen(path, 0o600, None)
        self.control = ControlServer(self.loop, self._handle, self.late.append, self.gone.append)
        self.control.open(listener)

    def _handle(self, client: ControlClient, message: wire.Message) -> None:
        if message.get("op") == "bug":
            raise RuntimeError("a bug")
        self.asked.append(message)
        if "error" in message:
            raise SwitchError(message["error"])
        client.busy = True

    def client(self) -> socket.socket:
        sock = socket.socket(socket.AF_UNIX)
        sock.connect(self.path)
        self.loop.turn(0)
        return sock


@pytest.fixture
def desk(tmp_path: Path) -> Iterator[Desk]:
    made = Desk(str(tmp_path / "control.sock"))
    yield made
    made.control.close("the end")
    made.loop.turn(0)


def test_no_timer_runs_without_clients(desk: Desk) -> None:
    assert desk.loop.next_timeout() is None
    with desk.client() as sock:
        assert 0 < desk.loop.next_timeout() <= CLIENT_TIMEOUT
        sock.close()
        desk.loop.turn(0)
    assert desk.loop.next_timeout() is None
    assert len(desk.gone) == 1


def test_a_silent_client_times_out(desk: Desk) -> None:
    with desk.client() as sock, desk.client() as other:
        first, _ = desk.loop._timers[0]
        desk.loop.run_timers(first - 0.001)
        assert desk.late == []
        desk.loop.run_timers(first)
        desk.loop.turn(0)
        assert len(desk.late) == len(desk.gone) == 1
        assert sock.recv(1) == b""
        wire.send(other, {"op": "still here"})
        desk.loop.turn(0)
        assert [message["op"] for message in desk.asked] == ["still here"]


def test_resetting_a_timeout_moves_the_client_to_the_back(desk: Desk) -> None:
    with desk.client(), desk.client():
        first, second = desk.control._clients
        desk.control.reset_timeout(first)
        desk.loop.run_timers(time.monotonic() + CLIENT_TIMEOUT)
        assert desk.late == [second, first]


def test_a_refusal_is_sent_and_the_connection_closed(desk: Desk) -> None:
    with desk.client() as sock:
        wire.send(sock, {"op": "x", "error": "not today"})
        desk.loop.turn(0)
        assert wire.receive(sock) == {"ok": False, "error": "not today"}
        assert sock.recv(1) == b""


def test_a_second_request_before_the_answer_ends_the_connection(desk: Desk) -> None:
    with desk.client() as sock, open(os.devnull) as null:
        gc.collect()  # or what earlier tests have left is closed meanwhile
        before = len(os.listdir("/proc/self/fd"))
        wire.send(sock, {"op": "x"})
        desk.loop.turn(0)
        wire.send(sock, {"op": "y"}, [null.fileno()])
        desk.loop.turn(0)
        assert [message["op"] for message in desk.asked] == ["x"]
        assert sock.recv(1) == b""
        assert len(os.listdir("/proc/self/fd")) == before - 1


def test_an_error_in_a_handler_ends_nothing(desk: Desk) -> None:
    with desk.client() as sock, desk.client() as other:
        wire.send(sock, {"op": "bug"})
        desk.loop.turn(0)
        assert "failed on this request" in wire.receive(sock)["error"]
        wire.send(other, {"op": "y"})
        desk.loop.turn(0)
        assert [message["op"] for message in desk.asked] == ["y"]


def test_clients_over_the_limit_are_asked_to_retry(desk: Desk, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(control, "MAX_CLIENTS", 2)
    with desk.client(), desk.client(), desk.client() as third:
        assert "too many requests" in wire.receive(third)["error"]
        assert third.recv(1) == b""


@pytest.mark.security
def test_one_user_cannot_take_all_slots(desk: Desk, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(control, "MAX_CLIENTS_PER_USER", 1)
    me = os.geteuid()
    monkeypatch.setattr(wire, "peer_credentials", lambda _: (1, me + 1))
    with desk.client(), desk.client() as second:
        assert "too many requests" in wire.receive(second)["error"]
        monkeypatch.setattr(wire, "peer_credentials", lambda _: (1, me))
        with desk.client() as third:
            wire.send(third, {"op": "x"})
            desk.loop.turn(0)
            assert [message["op"] for message in desk.asked] == ["x"]
