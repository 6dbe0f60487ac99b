"""Root's files whose owner ssh and PostgreSQL check, as an ordinary user's program sees them."""

import os
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest

from support import modes
from support.command import installed_command
from support.launcher import launcher_of
from support.modes import Person
from support.needs import need
from system.service.host_directory import HostWithDirectory

pytestmark = [pytest.mark.slow, pytest.mark.same_without_core]
STRANGER = 4321
KEY = "ssl/private/ssl-cert-snakeoil.key"


class Machine(HostWithDirectory):
    """A host on which the user's home directory is /etc/home."""

    def write(self, name: str, text: str, mode: int = 0o644, owner: int = 0) -> None:
        path = self.etc / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.unlink(missing_ok=True)
        path.write_text(text)
        path.chmod(mode)
        os.chown(path, owner, 0 if mode & 0o004 else self.mode.program_owner.gid)

    def outcomes(self, *argv: str, is_launched: bool = True) -> list[tuple[int, str]]:
        """Return the exit code and output natively, with the compiled launcher, and with Python."""
        command, before, found = self.command_line([])[0], self.ask("status")["launched"], []
        for prefix in ([], [command, "run", "--"], [str(Path(command).with_name("python")), command, "run", "--"]):
            program = self.start([*prefix, *argv], "run", self.mode.program_owner, {"HOME": "/etc/home"})
            found.append((program.wait(), program.output() + program.errors()))
        assert self.ask("status")["launched"] == before + is_launched
        return found

    def ssh(self, *, is_launched: bool = True) -> tuple[int, str]:
        """Return what ssh reports about its configuration, which must be the same in all three ways."""
        native, *others = self.outcomes(need("ssh"), "-TG", "example", is_launched=is_launched)
        assert others == [native, native]
        return native


@pytest.fixture(scope="module")
def shared_machine(appswitch_command: Callable[[Person], Path]) -> Iterator[Machine]:
    if modes.MYSELF.uid != 0:
        pytest.skip("a host with an /etc of its own needs root")
    launcher_of(installed_command())
    with pytest.MonkeyPatch.context() as patch:
        patch.delenv("APPSWITCH_WITHOUT", raising=False)
        with closing(Machine(1, modes.MODES[1], appswitch_command)) as host:
            user = host.mode.program_owner
            host.write("passwd", f"root:x:0:0::/:/bin/sh\nuser:x:{user.uid}:{user.gid}::/etc/home:/bin/sh\n")
            host.write("hosts", "")
            host.up()
            yield host


@pytest.fixture
def machine(shared_machine: Machine) -> Machine:
    shared_machine.write("ssh/ssh_config", "Include /etc/ssh/tested.d/*.conf\n")
    shared_machine.write("home/.ssh/config", "", owner=shared_machine.mode.program_owner.uid)
    for path in shared_machine.etc.glob("ssh/tested.d/*"):
        path.unlink()
    return shared_machine


@pytest.mark.extended
def test_roots_settings_for_ssh_apply(machine: Machine) -> None:
    machine.write("ssh/tested.d/10.conf", 'Host example\n  User git\n  include = relative "/etc/a b/*" # none\n')
    machine.write("ssh/relative", "Port 2222\n")
    machine.write("a b/nested", "ConnectTimeout 7\n", 0o640)
    machine.write("elsewhere/linked", "HostName linked.test\n")
    (machine.etc / "ssh/tested.d/20.conf").symlink_to("../../elsewhere/linked")
    (machine.etc / "ssh/tested.d/30.conf").symlink_to("missing")
    machine.write("store/config", "Include ~/tilde near\n", 0o444)
    machine.write("home/tilde", "ServerAliveInterval 9\n")
    machine.write("home/.ssh/near", "ServerAliveCountMax 8\n")
    (machine.etc / "home/.ssh/config").unlink()
    (machine.etc / "home/.ssh/config").symlink_to("/etc/store/config")
    code, output = machine.ssh()
    expected = ["user git", "port 2222", "connecttimeout 7", "hostname linked.test"]
    assert code == 0
    assert {*expected, "serveraliveinterval 9", "serveralivecountmax 8"} <= set(output.splitlines())


def test_the_launcher_leaves_unusual_includes_to_python(machine: Machine) -> None:
    machine.write("ssh/tested.d/10.conf", "Include '/etc/c d' /etc/e\\ f\n")
    machine.write("c d", "Port 2222\n")
    machine.write("e f", "User git\n")
    assert {"port 2222", "user git"} <= set(machine.ssh(is_launched=False)[1].splitlines())


@pytest.mark.parametrize(("mode_bits", "owner"), [(0o664, 0), (0o646, 0), (0o644, STRANGER)])
def test_ssh_still_refuses_what_it_refuses_natively(machine: Machine, mode_bits: int, owner: int) -> None:
    machine.write("ssh/tested.d/10.conf", "Include /etc/link\n")
    machine.write("unsafe", "User git\n", mode_bits, owner)
    (machine.etc / "link").unlink(missing_ok=True)
    (machine.etc / "link").symlink_to("unsafe")
    assert machine.ssh() == (255, "Bad owner or permissions on /etc/link\n")


def test_a_broken_configuration_stops_no_other_program(machine: Machine) -> None:
    machine.write("ssh/tested.d/10.conf", "Include tested.d/* /dev/zero /etc\n")
    os.mkfifo(machine.etc / "ssh/tested.d/20.conf")
    assert machine.outcomes("true") == [(0, "")] * 3


@pytest.mark.parametrize(("mode_bits", "is_accepted"), [(0o640, True), (0o644, False), (0o650, False)])
def test_only_a_key_that_postgresql_accepts_is_copied(machine: Machine, mode_bits: int, is_accepted: bool) -> None:
    machine.write(KEY, "secret", mode_bits)
    (machine.etc / KEY).parent.chmod(0o755)
    seen = f"{machine.mode.program_owner.uid} 600" if is_accepted else f"65534 {mode_bits:o}"
    script = f"stat -c '%u %a' /etc/{KEY}; cat /etc/{KEY}"
    assert machine.outcomes("sh", "-c", script)[1:] == [(0, f"{seen}\nsecret")] * 2
