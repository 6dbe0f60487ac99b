"""The control socket against clients that send anything: refused in a sentence, harmless, and in nobody's way."""

import contextlib
import json
import os
import signal
import socket
import stat
import struct
import sys
import time
from pathlib import Path
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from appswitch.control import validation, wire
from appswitch.switch.supervisor.programs import descriptors
from support import modes
from support.program import DEADLINE, wait_until
from support.switch import Switch
from system.generators.signalling import stopped

pytestmark = pytest.mark.slow

one_mode = pytest.mark.parametrize("mode", modes.possible()[:1], ids=str)

#: All but those that end the switch.
OPERATIONS = ["dance", "", *sorted(validation.TYPES.keys() - {"down", "upgrade"})]
FORKING = ["status", "trust-status", "services", "members", "denials", "ps", "flows", "events", "traffic"]
ANYTHING = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(max_size=8),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=8), inner, max_size=3),
    max_leaves=6,
)
FIELDS = ("name", "ip", "tags", "argv", "options", "user", "device", "fds", "cluster", "force", "target", "as", "x")
MESSAGES = st.fixed_dictionaries(
    {"op": st.sampled_from(OPERATIONS) | ANYTHING},
    optional=dict.fromkeys(FIELDS, ANYTHING)
    | {"options": st.dictionaries(st.sampled_from(["transport", "wait_for", "wait_timeout", "x"]), ANYTHING)}
    | {"fds": st.dictionaries(st.sampled_from(["listener", "device", "acceptors", "diags", "dns"]), ANYTHING)}
    | {"device": st.fixed_dictionaries({"kind": st.sampled_from(["tun", "packet"]) | ANYTHING})}
    | {"cluster": st.dictionaries(st.sampled_from(["token", "port_range", "name", "x"]), ANYTHING)},
)
#: A length that is right, too long, or anything, then the body or a part of it.
BODIES = st.binary(max_size=40) | MESSAGES.map(lambda message: json.dumps(message).encode())
FRAMES = st.one_of(
    st.binary(min_size=1, max_size=40),
    BODIES.map(lambda body: struct.pack("!I", len(body)) + body),
    st.tuples(BODIES, st.integers(0, 2**32 - 1)).map(lambda pair: struct.pack("!I", pair[1]) + pair[0]),
)


@pytest.mark.security
@given(FRAMES, st.integers(1, 30))
def test_any_bytes_in_any_pieces_make_a_message_or_none(frame: bytes, size: int) -> None:
    left, right = socket.socketpair()
    with left, right:
        incoming = wire.MessageReader()
        try:
            for at in range(0, len(frame), size):
                left.send(frame[at : at + size])
                incoming.receive(right)
                whole = incoming.take()
                assert whole is None or isinstance(whole[0], dict)
        except wire.MalformedMessage:
            pass


#: `appswitch run`, which shows at its standard input what it is about to hand over, and waits.
_SHOWING = """
import os, socket
from appswitch.cli.main import main
from appswitch.control import client, wire
test = socket.socket(fileno=os.dup(0))
def request(self, message, fds=(), real=client.ControlConnection.request):
    if message.op == "attach":
        wire.send(test, message.message(), fds)
        os.read(0, 1)
    return real(self, message, fds)
client.ControlConnection.request = request
main()
"""


@pytest.mark.security
@one_mode
def test_a_programs_descriptors_are_refused_when_one_thing_is_wrong(switch: Switch) -> None:
    def refusal(fds: list[int], /, **changes: Any) -> str:
        with Caller(switch).connect() as sock:
            wire.send(sock, {"op": "register"})
            assert wire.receive(sock)["ok"]
            wire.send(sock, attach | changes, fds)
            return str(wire.receive(sock).get("error"))

    with contextlib.ExitStack() as stack:
        ours, theirs = map(stack.enter_context, socket.socketpair())
        ours.settimeout(DEADLINE)
        argv = [sys.executable, "-c", _SHOWING, "run", "--trace", "--", "true"]
        stack.callback(switch.start(argv, "showing", modes.MYSELF, stdin=theirs).stop)
        data, right, _, _ = socket.recv_fds(ours, 65536, 64)
        for fd in right:
            stack.callback(os.close, fd)
        attach = json.loads(data[4:])
        counts, diag = attach["fds"], 2 + attach["fds"]["acceptors"]
        null = stack.enter_context(open(os.devnull)).fileno()
        strangers = [(place, null) for place in range(len(right))]
        if modes.MYSELF.uid == 0:  # who alone can make a block device's file, here with the numbers of /dev/net/tun
            os.mknod(switch.work / "block", stat.S_IFBLK, os.makedev(10, 200))
            strangers.append((1, os.open(switch.work / "block", os.O_PATH)))
            stack.callback(os.close, strangers[-1][1])
        for place, *kind in (
            (2, socket.AF_INET, socket.SOCK_DGRAM),
            (diag, socket.AF_NETLINK, socket.SOCK_RAW, socket.NETLINK_ROUTE),
            (diag, socket.AF_NETLINK, socket.SOCK_DGRAM, 4),
        ):
            strangers.append((place, stack.enter_context(socket.socket(*kind)).fileno()))
        wrong = "descriptors are malformed"
        for place, fd in strangers:
            assert wrong in refusal([*right[:place], fd, *right[place + 1 :]]), place
        assert wrong in refusal(right[:-1])
        assert wrong in refusal([*right, right[-1]])
        assert wrong in refusal([*right, right[-1]], fds=counts | {"trace": 2})
        assert "`fds` must be" in refusal(right, fds=counts | {"trace": True})
        assert "`fds` must be" in refusal(right, fds=list(counts))
        for no_packets in (right[diag], null):
            assert wrong in refusal([right[0], no_packets, *right[2:]], device={"kind": "packet"})
        assert wrong in refusal(right, device={"kind": "packet" if "tap" in attach["device"]["kind"] else "tun"})
        for device in ({}, {"kind": []}, {"kind": "wire"}):
            assert "of an unknown kind" in refusal(right, device=device)
        assert refusal(right) == "None"


@pytest.mark.security
def test_only_sock_diag_sockets_are_accepted_as_such() -> None:
    """Another kind of netlink socket would never answer, and hold up whoever asks."""
    cases = {
        (socket.AF_NETLINK, socket.SOCK_RAW, 4): True,
        (socket.AF_NETLINK, socket.SOCK_RAW, socket.NETLINK_ROUTE): False,
        (socket.AF_NETLINK, socket.SOCK_DGRAM, 4): False,
        (socket.AF_UNIX, socket.SOCK_STREAM, 0): False,
        (socket.AF_INET, socket.SOCK_STREAM, 0): False,
    }
    for arguments, right in cases.items():
        with socket.socket(*arguments) as sock:
            assert descriptors._is_socket(sock.fileno(), *descriptors._SOCKETS["diags"]) is right


class Caller:
    """Talks to a switch's control socket directly."""

    def __init__(self, switch: Switch) -> None:
        self._path = str(switch.run_dir / "control.sock")

    def connect(self) -> socket.socket:
        sock = socket.socket(socket.AF_UNIX)
        sock.connect(self._path)
        sock.settimeout(DEADLINE)
        return sock

    def status(self) -> dict[str, Any]:
        with self.connect() as sock:
            wire.send(sock, {"op": "status"})
            return dict(wire.receive(sock)["result"])


@one_mode
def test_the_switch_survives_any_request(switch: Switch) -> None:
    caller = Caller(switch)
    before = caller.status()["processes"]
    supervisor = Path(f"/proc/{before[0]['pid']}/fd")
    open_before = len(list(supervisor.iterdir()))
    replies: list[dict[str, Any]] = []

    @given(st.lists(MESSAGES, min_size=1, max_size=3), st.lists(st.sampled_from(range(5)), max_size=6))
    @settings(max_examples=160, suppress_health_check=list(HealthCheck))
    def ask(messages: list[dict[str, Any]], kinds: list[int]) -> None:
        with open("/dev/null") as null, socket.socket() as tcp, caller.connect() as sock:
            files = [null.fileno(), tcp.fileno(), sock.fileno(), 0, 1]
            try:
                for message in messages:
                    if message["op"] in FORKING and len(replies) % 16:
                        continue
                    wire.send(sock, message, [files[kind] for kind in kinds])
                    replies.append(wire.receive(sock))
            except ConnectionError, wire.MalformedMessage:
                pass

    ask()
    assert len(replies) > 50
    assert {reply["ok"] for reply in replies} == {True, False}
    assert all(reply["error"] and "\n" not in reply["error"] for reply in replies if not reply["ok"])
    assert not [reply for reply in replies if "failed on this request" in reply.get("error", "")]
    status = caller.status()
    assert (status["processes"], status["programs"], status["restarts"]) == (before, 0, 0)
    wait_until(lambda: len(list(supervisor.iterdir())) <= open_before, lambda: "descriptors to be closed")
    assert "Traceback" not in (switch.run_dir / "switch.log").read_text()


@pytest.mark.extended
@one_mode
def test_every_type_of_request_has_a_handler(switch: Switch) -> None:
    required = {
        "attach": {"device": {}, "fds": {}},
        "inspect": {"target": "x"},
        "debug": {"target": "x"},
        "resolve": {"target": "x"},
        "app": {"file": "x", "names": []},
        "forget_ports": {"file": "x", "parts": [], "ports": []},
        "part_hosts": {"names": []},
        "check_part_claims": {"name": "x"},
        "assign_singletons": {"labels": []},
        "may_control_apps": {"cookie": 1},
        "focus": {"file": "x"},
        "inherit_rank": {"file": "", "successor": ""},
        "give_up_names": {"file": "x"},
        "report_checkouts": {"file": "", "application": "", "roots": []},
        "reserve_names": {"names": []},
        "hosts_running": {"name": "x"},
        "hosts": {"request": {}},
        "policy": {"action": "history"},
        "drain": {"action": "stop"},
        "tag": {"target": "x", "changes": []},
        "allow": {"target": "x", "entries": []},
        "outside_access": {"target": "x", "entries": [], "host_ports": []},
        "add_fault": {"to": "x", "effect": "refuse", "cut": True},
        "open": {"program": 1, "port": 1},
        "close": {"program": 1, "port": 1},
        "report_part_ports": {"file": "", "folder": "", "ports": []},
        "launch-check": (launch := {"build": "", "run_dir": "", "has_run_dir_option": False, "arguments": ""}),
        "launch": launch | {"ifindex": 1, "nodename": "", "hosts": ""},
        "launch-veth": {"namespace_fd": 3},
        "metrics": {"address": "x"},
        "upgrade": {"python": "", "path": "", "formats": []},
        "join": {"cluster": {"x": None}},
        "key": {"action": "list"},
        "trust": {"action": "check"},
    }
    replies = {}
    for op in sorted(validation.TYPES.keys() - {"down"}):  # the fixture sends that
        validation.parse(message := {"op": op, **required.get(op, {})})
        with Caller(switch).connect() as sock:
            wire.send(sock, message)
            replies[op] = wire.receive_body(sock)
    assert not [op for op, reply in replies.items() if b"failed on this" in reply or b"cannot answer" in reply]
    assert b"(`stop` needs a program)" in replies["drain"]


@pytest.mark.security
@one_mode
def test_a_malformed_request_gets_an_error(switch: Switch) -> None:
    caller = Caller(switch)
    too_long = struct.pack("!I", wire.REQUEST_LIMIT + 1)
    for data, words in (
        (b"\0\0\0\2[]", "not a JSON object"),
        (b"\0\0\0\1{", "not JSON"),
        (too_long, f"a message of {wire.REQUEST_LIMIT + 1} bytes is longer than {wire.REQUEST_LIMIT}"),
        (b"GET / HTTP/1.0\r\n\r\n", "is longer than"),
    ):
        with caller.connect() as sock:
            sock.send(data)
            reply = wire.receive(sock)
            assert not reply["ok"]
            assert words in reply["error"]
            assert reply["error"].endswith(": use `appswitch`")
            assert sock.recv(1) == b""
    with caller.connect() as sock, open("/dev/null") as null:
        for _ in range(2):
            socket.send_fds(sock, [b"\0"], [null.fileno()] * wire.FDS_LIMIT)
        assert f"more than {wire.FDS_LIMIT} descriptors" in wire.receive(sock)["error"]


@pytest.mark.extended
@one_mode
def test_a_half_closed_client_gets_its_answer(switch: Switch) -> None:
    [supervisor] = [each["pid"] for each in switch.ask("status")["processes"] if each["role"] == "supervisor"]
    for message in ({"op": "status"}, {"op": "register"}, {"op": "token"}):
        with Caller(switch).connect() as sock:
            with stopped(supervisor):  # so the end of the input arrives before any answer
                wire.send(sock, message)
                sock.shutdown(socket.SHUT_WR)
            assert wire.receive(sock)


@pytest.mark.security
@one_mode
def test_slow_silent_or_closed_clients_block_no_others(switch: Switch) -> None:
    caller = Caller(switch)
    request = wire.encode({"op": "services"})
    waiting = [caller.connect() for _ in range(200)]
    for number, sock in enumerate(waiting):
        sock.send(request[: number % len(request)])
    unread = [caller.connect() for _ in range(20)]
    for sock in unread:
        sock.send(request)
    began = time.monotonic()
    assert caller.status()["programs"] == 0
    switch.check(["true"], status=0)
    assert time.monotonic() - began < DEADLINE / 2, "they are given ten seconds, one after the other it would be long"
    for sock in waiting[:100]:
        sock.close()
    # Who is slow is answered in the end. (It may have been given up, had it begun before all that.)
    slow = caller.connect()
    for piece in (request[:5], request[5:]):
        slow.send(piece)
        assert caller.status()["programs"] == 0
    assert wire.receive(slow)["ok"]
    for sock in (slow, *waiting[100:], *unread):
        sock.close()


def only(switch: Switch, pid: int) -> list[dict[str, Any]]:
    """The rows of `ps`, once they are those of this process alone."""
    rows: list[dict[str, Any]] = switch.cli("ps", "-o", "json")
    return rows if {row["pid"] for row in rows} == {pid} else []


@pytest.mark.extended
@one_mode
def test_arguments_may_be_any_bytes_and_any_number(switch: Switch) -> None:
    script = "import sys; print(len(sys.argv), sys.argv[1].encode(errors='surrogateescape'))"
    argv = ["/usr/bin/python3", "-c", script, os.fsdecode(b"\xff\x1b[2J"), *[""] * 100_000]
    assert switch.check(argv, status=0).stdout == "100002 b'\\xff\\x1b[2J'\n"
    program = switch.run(["sh", "-c", "sleep 60", os.fsdecode(b"\xff\n")])
    # The one before may be listed for a moment yet.
    [row] = wait_until(lambda: only(switch, program.pid), lambda: "the program")
    assert row["command"] == "sh -c 'sleep 60' '\\udcff\n'"
    assert switch.cli("ps").splitlines()[1].endswith("'\\udcff\\n'")
    program.stop()


@pytest.mark.security
@one_mode
def test_a_request_that_is_too_long_is_not_even_sent(switch: Switch) -> None:
    options = [word for _ in range(12) for word in ("--tag", "t=" + "v" * 100_000)]
    refused = switch.check(["true"], options=options, status=125)
    assert refused.stderr == ("appswitch: the request is too large: use fewer, or shorter, names and tags\n")


@pytest.mark.extended
@one_mode
def test_a_full_queue_is_waited_for(switch: Switch) -> None:
    """The kernel holds 128 connections that the switch has not taken yet."""
    caller = Caller(switch)
    supervisor = caller.status()["processes"][0]["pid"]
    os.kill(supervisor, signal.SIGSTOP)
    try:
        waiting = []
        with contextlib.suppress(BlockingIOError):
            while len(waiting) < 1000:
                sock = socket.socket(socket.AF_UNIX)
                sock.setblocking(False)
                waiting.append(sock)
                sock.connect(str(switch.run_dir / "control.sock"))
        program = switch.run(["true"])
        wait_until(lambda: program.returncode is not None or _connects(program.pid), lambda: f"{program}")
    finally:
        os.kill(supervisor, signal.SIGCONT)
    assert program.wait() == 0, program
    for sock in waiting:
        sock.close()


def _connects(pid: int) -> bool:
    """Is it blocked in connect(2), number 42 on x86_64 and 203 on aarch64?"""
    try:
        return Path(f"/proc/{pid}/syscall").read_text().split()[0] in ("42", "203")
    except OSError:
        return False


@one_mode
@pytest.mark.security
def test_a_connection_gets_only_one_identity(switch: Switch) -> None:
    with Caller(switch).connect() as sock:
        wire.send(sock, {"op": "register", "name": "first"})
        assert wire.receive(sock)["ok"]
        wire.send(sock, {"op": "register", "name": "second"})
        assert "already has an identity" in wire.receive(sock)["error"]
