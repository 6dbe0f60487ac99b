"""What a user who is admitted to root's switch may not do, and what root does not do under a user's."""

import json
import os
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from appswitch.control.errors import SwitchError
from appswitch.control.requests import RegisterProgram, SetOutsideAccess
from support import modes
from support.modes import MYSELF, ORDINARY
from support.program import wait_until
from support.switch import Switch

pytestmark = pytest.mark.skipif(MYSELF.uid != 0, reason="it takes root and somebody else")

_ASK = """
import json, socket, struct, sys
sock = socket.socket(socket.AF_UNIX)
sock.connect(sys.argv[1])
body = sys.argv[2].encode()
sock.sendall(struct.pack("!I", len(body)) + body)
sock.settimeout(60)
length, = struct.unpack("!I", sock.recv(4, socket.MSG_WAITALL))
print(sock.recv(length, socket.MSG_WAITALL).decode())
"""
_GRANT = """
import os, socket, sys
os.mkdir(sys.argv[1], 0o700)
os.chmod(sys.argv[1], 0o755)
server = socket.socket(socket.AF_UNIX)
server.bind(sys.argv[1] + "/control.sock")
os.chmod(sys.argv[1] + "/control.sock", 0o666)
server.listen()
print("ready", flush=True)
while True:
    client, _ = server.accept()
    client.settimeout(60)
    print("asked for", len(client.recv(9999)), "bytes", flush=True)
    client.close()
"""
_CONTAINER = ["id", "", "", None, []]
_SERVE = "import socket; s = socket.create_server(('127.0.0.1', 80)); print('ready', flush=True); s.accept()"


def only(name: str) -> pytest.MarkDecorator:
    return pytest.mark.parametrize("mode", [mode for mode in modes.possible() if mode.name == name], ids=str)


@only("user-root")
def test_an_admitted_user_cannot_replace_the_switch(switch: Switch, python: str, public: Path) -> None:
    """It would be started as root: any program of that user's choice."""
    mark = switch.work / "started"
    program = switch.work / "appswitch"
    program.write_text(f"#!/bin/sh\nid -u > {mark}\n")
    program.chmod(0o755)
    pids = switch.processes()
    wish = {"op": "upgrade", "python": "/bin/sh", "path": str(program), "formats": list(range(100)), "version": "9"}
    asked = switch.start([python, "-c", _ASK, str(switch.run_dir / "control.sock"), json.dumps(wish)], "ask", ORDINARY)
    assert asked.wait() == 0, asked
    answer = json.loads(asked.output())
    assert not answer["ok"]
    assert "root" in answer["error"]
    assert switch.processes() == pids
    assert not mark.exists()


@only("user-own")
def test_root_runs_nothing_under_a_users_switch(new_switch: Callable[[], Switch], python: str) -> None:
    """Whoever runs a switch steers its programs. This one would grant anything, and is asked for nothing."""
    switch = new_switch()
    false = switch.start([python, "-c", _GRANT, str(switch.run_dir)], "false", ORDINARY)
    false.wait_output("ready")
    for words in ([], ["--user", "daemon"]):
        refused = switch.check(["true"], options=words, user=MYSELF, status=125)
        assert f"runs as user {ORDINARY.uid}, who cannot serve a program of user" in refused.stderr
    false.wait_output(r"(asked for \d+ bytes\n){2}")
    false.stop()
    shutil.rmtree(switch.run_dir)
    assert false.output() == "ready\nasked for 0 bytes\nasked for 0 bytes\n"


@only("user-root")
def test_a_user_cannot_take_the_name_of_roots_service(switch: Switch, python: str) -> None:
    """Who shares a name shares its loopback. A name that a user has already, and root has joined, stays the user's."""
    root = switch.run([python, "-c", _SERVE], name="web", user=MYSELF)
    root.wait_output("ready")
    [vip] = {row["vip"] for row in switch.cli("ps", "-o", "json")}
    for who in ({"name": "web"}, {"ip": vip}, {"name": "other", "ip": vip}):
        refused = switch.check(["true"], user=ORDINARY, status=125, **who)
        assert "belongs to a running program of user 0" in refused.stderr
    root.stop()
    wait_until(lambda: not switch.cli("ps", "-o", "json"), lambda: "root's program to be gone")
    own = switch.run(["sleep", "600"], name="web", user=ORDINARY)
    wait_until(lambda: switch.cli("ps", "-o", "json"), lambda: "the user's program")
    joined = switch.run(["sleep", "600"], name="web", user=MYSELF)
    wait_until(lambda: len(switch.cli("ps", "-o", "json")) == 2, lambda: "root's program beside it")
    switch.check(["true"], name="web", user=ORDINARY, status=0)
    own.stop()
    joined.stop()


@only("user-root")
def test_only_the_owner_changes_the_options_of_the_next_start(switch: Switch, python: str) -> None:
    before = switch.ask("settings")
    for person, options, error in ((ORDINARY, {}, "only the switch's owner"), (MYSELF, {"share": 1}, "malformed")):
        request = json.dumps({"op": "settings", "options": options})
        asked = switch.start([python, "-c", _ASK, str(switch.run_dir / "control.sock"), request], "ask", person)
        assert asked.wait() == 0, asked
        assert error in asked.output()
    assert switch.ask("settings") == before


@only("user-root")
def test_an_admitted_user_registers_neither_another_user_nor_a_container(switch: Switch, python: str) -> None:
    def refusal(**fields: object) -> str:
        message = json.dumps({"op": "register", **fields})
        asked = switch.start([python, "-c", _ASK, str(switch.run_dir / "control.sock"), message], "ask", ORDINARY)
        assert asked.wait() == 0, asked
        return json.loads(asked.output()).get("error", "")

    assert refusal() == ""
    assert "only root can run a program as another user" in refusal(user=0)
    assert "containers need an engine and a switch that run as root" in refusal(pid=os.getpid(), container=_CONTAINER)


@only("root")
def test_even_root_is_refused_what_the_switch_could_not_enforce(switch: Switch) -> None:
    container = {"pid": os.getpid(), "container": _CONTAINER}
    for request, reason in [
        (RegisterProgram(pid=os.getpid(), container=_CONTAINER[:2]), "container is malformed"),
        (RegisterProgram(**container, options={"generator": "ptrace"}), "only use the seccomp generator"),
        (RegisterProgram(**container, options={"host_port": ["80"]}), "cannot reach this machine's localhost"),
        (RegisterProgram(options={"egress": "gateway", "egress_proxy": "http://proxy.test:3128"}), "or by a gateway"),
        (SetOutsideAccess(target="web", entries=[], host_ports=["http"]), "a list of destinations or host ports"),
    ]:
        with pytest.raises(SwitchError, match=reason):
            switch.request(request)
