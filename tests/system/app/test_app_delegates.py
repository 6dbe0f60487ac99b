"""A copy's runner carries out the daily commands, with the same results, and only for those who see what it sees."""

import os
import socket
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from appswitch.launch import delegation
from support import modes
from support.program import wait_until
from system.app.fixtures import folder_on, own_host, roots_host

__all__ = ["folder_on", "own_host", "roots_host"]

pytestmark = pytest.mark.slow

SHOP = '[web]\nrun = "SERVE 8000"\nopen = 8000\n'
GREETED = "import socket, sys; s = socket.socket(socket.AF_UNIX); s.connect('\\0' + sys.argv[1]); print(s.recv(1))"


def address_of(folder):
    """The abstract address at which a folder's runner listens, without its first byte."""
    with open(f"/proc/{folder.runner()}/net/unix") as table:
        [address] = {line.split()[-1][1:] for line in table if "@appswitch-delegates/" in line}
    return address


def test_a_delegate_has_the_callers_surroundings_and_notices_changes(own_host, folder_on):
    shop = folder_on(own_host, "quick", SHOP)
    for name in (".git", "sub"):
        (shop.path / name).mkdir()
    shop.write(".env", "WORD=old")
    shop.app("up", "-d")
    runner, part = shop.runner(), shop.ps()["web"]["pid"]
    shop.write(".env", "WORD=new")
    script = 'echo "$WORD $OWN ${PWD##*/} $(umask) $$"; exit 3'
    command = shop.start("run", "--", "sh", "-c", script, env={"OWN": "mine"}, cwd=shop.path / "sub", umask=0o027)
    assert (command.wait(), command.output()) == (3, f"new mine sub 0027 {command.pid}\n"), command.errors()

    # Each read of the env file blocks until the test writes to it, and shows who reads.
    (shop.path / ".env").unlink()
    os.mkfifo(shop.path / ".env", 0o644)
    command = shop.start("run", "--", "printenv", "WORD")

    def delegates():
        return set(Path(f"/proc/{runner}/task/{runner}/children").read_text().split()) - {str(part)}

    with open(shop.path / ".env", "w") as file:
        wait_until(lambda: len(delegates()) == 1, lambda: "a delegate that reads the file")
        file.write("WORD=piped\n")
    assert (command.wait(), command.output()) == (0, "piped\n")

    command = shop.start("run", "--", "true")
    with open(shop.path / ".env", "w"):
        command.stop()
        wait_until(lambda: not delegates(), lambda: "the delegate to end with its caller")
    (shop.path / ".env").unlink()

    shop.write("app.toml", "[web\n")
    assert "app.toml" in shop.app("run", "--", "true", status=125).stderr


def test_a_delegated_command_does_not_load_the_command_line(own_host, folder_on):
    shop = folder_on(own_host, "quick", SHOP)
    shop.app("up", "-d")
    listing_imports = {"APPSWITCH_DEBUG_PYTHON": "1", "PYTHONPROFILEIMPORTTIME": "1"}
    for name in ("ps", "logs", "env", "focus", "down"):
        assert "appswitch.cli.main" not in shop.app(name, env=listing_imports).stderr, name
    assert "appswitch.cli.main" in shop.app("logs", env=listing_imports).stderr  # there is no runner any more


@pytest.mark.security
def test_a_caller_with_another_view_or_user_gets_no_delegate(roots_host, folder_on, python):
    shop = folder_on(roots_host, "guarded", SHOP, "app.toml", modes.MYSELF)
    shop.app("up", "-d")

    def greeting(person, *wrapper):
        program = roots_host.start([*wrapper, python, "-c", GREETED, address_of(shop)], "caller", person)
        assert program.wait() == 0, program
        return program.output().strip()

    assert greeting(modes.MYSELF) == "b'+'"
    assert greeting(modes.MYSELF, "unshare", "--mount") == "b''"
    assert greeting(modes.ORDINARY) == "b''"


@pytest.mark.security
@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_another_users_listener_gets_nothing(tmp_path):
    address = delegation.address_of(str(tmp_path))
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(address)
        os.seteuid(65534)
        try:
            listener.listen()
        finally:
            os.seteuid(0)
        argv = [sys.executable, "-m", "appswitch", "app", "ps"]
        with subprocess.Popen(argv, cwd=tmp_path, env={"HOME": str(tmp_path)}, stderr=subprocess.PIPE) as command:
            with listener.accept()[0] as connection:
                with suppress(OSError):  # the command has closed it already
                    connection.sendall(delegation.GREETING)
                assert delegation.receive_all(connection) == b""
            assert b"has no app.toml" in command.communicate()[1]
