"""What the compiled launcher and the switch check of each other. The launcher fails closed: it leaves it to Python."""

import os
import select
import socket
import struct
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path

import build_launcher
import pytest

from appswitch.control import wire
from appswitch.launch import launcher
from support import modes
from support.command import installed_command
from support.launcher import FELL_BACK, launcher_of, without_python
from support.modes import MYSELF, ORDINARY, Person
from support.program import DEADLINE
from support.switch import PATH, Switch

pytestmark = pytest.mark.same_without_core

STRANGER = ORDINARY.uid + 1
own_switch = pytest.mark.parametrize("mode", [mode for mode in modes.possible() if mode.name == "user-own"], ids=str)


@pytest.fixture(autouse=True)
def _with_launcher(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("APPSWITCH_WITHOUT", raising=False)
    launcher_of(installed_command())


@pytest.fixture
def run_dir() -> Iterator[Path]:
    with tempfile.TemporaryDirectory(prefix="as-") as base:
        os.chmod(base, 0o755)
        Path(base, "run").mkdir()
        yield Path(base, "run")


def ask_mock(
    program: Path, run_dir: Path, replies: Sequence[bytes], person: Person = MYSELF, listening_uid: int = MYSELF.uid
) -> list[str]:
    """Runs the launcher against a mock switch until it falls back. Returns the operations that it asked for."""
    asked, path = [], run_dir / "control.sock"
    env = {"PATH": PATH, "APPSWITCH_RUN_DIR": str(run_dir)}
    with socket.socket(socket.AF_UNIX) as listener:
        path.unlink(missing_ok=True)
        listener.bind(str(path))
        path.chmod(0o666)
        os.seteuid(listening_uid)
        try:
            listener.listen()
        finally:
            os.seteuid(MYSELF.uid)
        argv, user = without_python(program, "true"), person.popen_arguments()
        with subprocess.Popen(argv, env=env, cwd="/", stdout=subprocess.PIPE, text=True, **user) as process:
            if listener in select.select([listener, process.stdout], [], [], DEADLINE)[0]:
                with listener.accept()[0] as sock, suppress(ConnectionError):
                    sock.settimeout(DEADLINE)
                    for reply in replies:
                        asked.append(wire.receive(sock)["op"])
                        sock.sendall(reply)
            assert process.communicate(timeout=DEADLINE)[0].startswith(FELL_BACK)
    return asked


@pytest.mark.skipif(MYSELF.uid != 0, reason="several users need root")
@pytest.mark.parametrize("person", [MYSELF, ORDINARY], ids=["root", "user"])
def test_it_talks_only_to_its_users_switch_or_roots(
    person: Person, run_dir: Path, appswitch_command: Callable[[Person], Path]
) -> None:
    def talks(owner: int = person.uid, mode: int = 0o755, listening_uid: int = person.uid, at: Path = run_dir) -> bool:
        os.chown(run_dir, owner, -1)
        run_dir.chmod(mode)
        return bool(ask_mock(launcher_of(appswitch_command(person)), at, [b""], person, listening_uid))

    link = run_dir.with_name("link")
    link.symlink_to(run_dir)
    assert talks()
    assert talks(owner=0, listening_uid=0)
    assert not talks(owner=STRANGER)
    assert not talks(listening_uid=STRANGER)
    assert not talks(mode=0o775)
    assert not talks(mode=0o757)
    assert not talks(at=link)


@own_switch
def test_it_starts_nothing_that_python_refuses(switch: Switch, appswitch_command: Callable[[Person], Path]) -> None:
    program = launcher_of(appswitch_command(ORDINARY))

    def falls_back(*arguments: str, **env: str) -> bool:
        started = switch.start(without_python(program, *arguments), "launcher", ORDINARY, env)
        assert started.wait() == 0, started
        return started.output().startswith(FELL_BACK)

    unreadable, link = switch.work / "unreadable", switch.work / "link"
    unreadable.write_bytes(Path("/bin/true").read_bytes())
    unreadable.chmod(0o111)
    link.symlink_to(switch.run_dir)
    assert not falls_back("true")
    assert falls_back(str(unreadable))
    assert falls_back("--user", "0", "true")
    assert falls_back("--run-dir", f"{link}/", "true")
    assert falls_back("true", APPSWITCH_WITHOUT="launcher")
    assert switch.ask("status")["launched"] == 1


@pytest.mark.parametrize("mode", modes.possible()[:1], ids=str)
def test_it_does_not_nest(switch: Switch) -> None:
    """Root could make the namespaces, and would fail only at the second filter."""
    nested = switch.check(without_python(launcher_of(installed_command()), "true"), status=0)
    assert nested.stdout.startswith(FELL_BACK)


@own_switch
def test_the_switch_validates_its_requests(switch: Switch, appswitch_command) -> None:
    valid = {
        "op": "launch",
        "build": launcher.build_id(),
        "run_dir": str(switch.run_dir),
        "has_run_dir_option": False,
        "arguments": "true\0",
        "ifindex": 2,
        "nodename": "host",
        "hosts": "",
    }

    def reply(**changes: object) -> bytes:
        with socket.socket(socket.AF_UNIX) as sock:
            sock.settimeout(DEADLINE)
            os.seteuid(ORDINARY.uid)
            try:
                sock.connect(str(switch.run_dir / "control.sock"))
            finally:
                os.seteuid(MYSELF.uid)
            wire.send(sock, valid | changes)
            return wire.receive_body(sock)

    assert reply().startswith(b"\0")
    wrong: list[dict[str, object]] = [{key: value} for key in valid for value in (None, [], -1, 2**40, "\u0100")]
    wrong += [{"build": "0.0.1/1/"}, {"run_dir": "/run/other"}]
    # In a private clone, the ordinary user runs a copy without the sources, which cannot check their hash.
    if appswitch_command(switch.mode.switch_owner) == installed_command():
        wrong.append({"build": launcher.build_id()[:-1] + "x"})
    wrong += [{"has_run_dir_option": True}, {"hosts": "x" * 40_000}, {"nodename": "\xff"}, {"nodename": "x" * 65}]
    wrong += [{"op": "launch-veth", "namespace_fd": value} for value in (None, "3", -1, 2**40)]
    for arguments in ("", "--help\0", "--name\0-\0true\0", "--trace\0true\0", "--run-dir=/x\0true\0", "x\0" * 2000):
        wrong.append({"arguments": arguments})
    for changes in wrong:  # the fixture fails on a traceback in the log
        assert not wire.decode(reply(**changes))["ok"], changes

    # The launcher would ignore these, so it must leave them to Python.
    sandboxes = [f"--sandbox\0{option}" for option in ("--leftovers=keep", "--share-processes", "--workdir=.")]
    for option in ("--generator=ptrace", "--allow-renames", *sandboxes):
        assert b'"the launcher ' in reply(arguments=f"{option}\0true\0"), option
    assert b"proxy variables" in reply(
        op="launch-check", arguments="--egress-allow=a.test\0true\0", has_proxy_variables=True
    )


def test_no_request_makes_the_supervisor_import() -> None:
    """These are what the parsing code imports on use."""
    modules = [
        f"appswitch.{name}" for name in ("util.text.duration", "util.text.number", "model.identity", "model.address")
    ]
    script = f"import sys, appswitch.switch.supervisor.supervisor; assert sys.modules.keys() >= set({modules})"
    subprocess.run([sys.executable, "-c", script], check=True)


@pytest.mark.slow
def test_malformed_replies_under_sanitizers(run_dir: Path) -> None:
    program = run_dir.with_name(launcher.NAME)
    build_launcher.build(program, ["-std=gnu11", "-fsanitize=address,undefined", "-fno-sanitize-recover=all"])

    def framed(body: bytes) -> bytes:
        return struct.pack("!I", len(body)) + body

    malformed = [b"", b"\0\0", b"\xff" * 4, framed(b""), framed(b"\0"), framed(b"\0\0\0"), framed(b"\0" + b"\xff" * 8)]
    malformed += [framed(bytes(size)) for size in ((128 << 10) - 1, 128 << 10)]
    malformed += [
        wire.encode({"ok": False, "error": "the switch does not know this request"}),
        wire.encode_parts(b"", b""),
    ]
    for reply in (
        *malformed,
        wire.encode_parts(b"\0", b"", b""),
        wire.encode_parts(struct.pack("!I", 1), b"", b""),
        wire.encode_parts(b"\xff" * 4, b"", b""),
        wire.encode_parts(bytes(4)),
        wire.encode_parts(bytes(4), b"--read=unterminated", b""),
        wire.encode_parts(bytes(4), bytes((64 << 10) + 1), b""),
    ):
        assert ask_mock(program, run_dir, [reply]) == ["launch-check"]
    recipes = [wire.encode_parts(b"", b"", b"", b"", code) for code in (b"", bytes(7), bytes(8 * 4097))]
    for reply in (*malformed, *recipes, wire.encode_parts(b"", bytes(99), b"", b"", bytes(8))[:-1]):
        assert len(ask_mock(program, run_dir, [wire.encode_parts(bytes(4), b"", b"web " * 600), reply])) == 2
