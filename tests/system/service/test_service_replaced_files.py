"""A host that replaces its /etc/resolv.conf and /etc/hosts, as network managers do, while programs run."""

import socket
import subprocess
from collections.abc import Callable
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest

from support import modes
from support.modes import Mode, Person
from support.program import DEADLINE, wait_until
from system.service.acting import start_actor
from system.service.host_directory import HostWithDirectory
from system.service.lookups import addresses

pytestmark = pytest.mark.slow

VIP, OTHER = "10.20.50.1", "10.20.50.2"


@pytest.mark.extended
@pytest.mark.parametrize("mode", modes.possible(), ids=str)
def test_files_that_the_host_replaces(
    mode: Mode, appswitch_command: Callable[[Person], Path], actor_file: Path, python: str
) -> None:
    """Programs that run go on finding the switch's names, and themselves by the hostname."""
    if modes.MYSELF.uid != 0:
        pytest.skip("a host with an /etc of its own needs root")
    host, box = HostWithDirectory(1, mode, appswitch_command), socket.gethostname()
    host.replace("resolv.conf", "nameserver 127.0.1.1\nsearch corp.test\n")
    host.replace("hosts", f"127.0.1.1 {box}\n")
    try:
        host.up()
        web = start_actor(host, actor_file.parent, python, "web", ip=VIP)
        web("None")  # it has its name by now
        asker = start_actor(host, actor_file.parent, python, ip=OTHER)
        # Another mount namespace of the program's, as sandboxes make them.
        inner = asker("__import__('subprocess').Popen(['unshare', '-rm', 'sleep', '600']).pid")
        first, looks = asker("open('/etc/resolv.conf').read()"), "open('/etc/resolv.conf').read()"
        assert addresses(asker, "web") == [VIP]
        for number in range(3):
            host.replace("resolv.conf", f"nameserver 127.0.1.{number + 2}\n")
            host.replace("hosts", f"127.0.1.1 {box}\n192.0.2.{number} db\n")
            wanted = ([VIP], [f"192.0.2.{number}"], [OTHER], [VIP])

            def found() -> object:
                return *(addresses(asker, name) for name in ("web", "db", box)), addresses(web, box)

            wait_until(partial(_equals, found, wanted), lambda: str(found()))
            assert asker(looks).splitlines()[0] == first.splitlines()[0]
        (host.etc / "hosts").write_text("192.0.2.9 db\n")  # in place
        wait_until(lambda: addresses(asker, "db") == ["192.0.2.9"], lambda: "the change in /etc/hosts")
        assert addresses(asker, box) == [OTHER]
        seen = f"/proc/{inner}/root/etc/resolv.conf"
        wait_until(lambda: Path(seen).read_text() == asker(looks), lambda: "the same in the sandbox")
        asker(f"__import__('os').kill({inner}, 9)")
        assert (host.etc / "resolv.conf").read_text() == "nameserver 127.0.1.4\n"
        for actor in (web, asker):
            actor.close()
    finally:
        host.close()


def test_a_hosts_file_that_is_a_mount(appswitch_command: Callable[[Person], Path], tmp_path: Path) -> None:
    """Docker gives its containers such a file."""
    if modes.MYSELF.uid != 0:
        pytest.skip("a host with an /etc of its own needs root")
    script = Path(__file__).with_name("src") / "mounted_hosts_file.sh"
    command = ["unshare", "--net", "--mount", "--pid", "--fork", "--mount-proc", "--kill-child", "sh", script]
    command += [appswitch_command(modes.MYSELF), tmp_path, str(int(DEADLINE))]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert result.stdout.split() == ["192.0.2.77", "fresh.test"], result


def _equals(found: Callable[[], object], wanted: object) -> bool:
    return found() == wanted


@pytest.mark.security
def test_resolvers_that_start_again_are_not_asked_past_the_switch(
    appswitch_command: Callable[[Person], Path], actor_file: Path, python: str
) -> None:
    """glibc prefers their sockets, which are new ones each time, to sending a query."""
    if modes.MYSELF.uid != 0:
        pytest.skip("a host with a /run of its own needs root")
    host = HostWithDirectory(1, modes.MODES[0], appswitch_command)
    try:
        host.up()
        program = start_actor(host, actor_file.parent, python)
        assert program("1") == 1
        found = {}
        for name in ("nscd/socket", "systemd/resolve/io.systemd.Resolve", "nscd/other"):
            with socket.socket(socket.AF_UNIX) as listener:
                listener.bind(str(host.var / name))
                listener.listen()
                path = f"/var/run/{name}" if name.startswith("nscd") else f"/run/{name}"
                found[name] = program.errno(f"socket(AF_UNIX).connect('{path}')")
                assert program.errno(f"socket(AF_UNIX).connect('/run/{name}')") == found[name]
        assert list(found.values()) == ["ENOENT", "ENOENT", None]
        program.close()
    finally:
        host.close()


@pytest.mark.security
def test_a_program_cannot_make_roots_switch_write_another_file(
    appswitch_command: Callable[[Person], Path], actor_file: Path, python: str
) -> None:
    if modes.MYSELF.uid != 0:
        pytest.skip("a host with an /etc of its own needs root")
    host = HostWithDirectory(1, modes.MODES[2], appswitch_command)
    host.replace("hosts", "")
    (victim := host.base / "victim").write_text("root's")
    with closing(host):
        host.up()
        with closing(start_actor(host, actor_file.parent, python)) as program:
            own = f"{host.run_dir}/stats/hosts"
            program(f"os.unlink('{own}'); os.symlink('{victim}', '{own}')")
            host.replace("hosts", "192.0.2.1 db\n")
            wait_until(lambda: "is not the program's own file" in host.describe(), host.describe)
            assert victim.read_text() == "root's"
            # Nor can it make the switch read one.
            accounts = f"{host.run_dir}/stats/passwd"
            program(f"os.unlink('{own}'); open('{own}', 'w').close(); open('{accounts}', 'w').close()")
            program(f"os.symlink('{victim}', '{accounts}-added')")
            host.replace("hosts", "")
            wait_until(lambda: "passwd-added is not the program's own file" in host.describe(), host.describe)
            assert program(f"open('{accounts}').read()") == ""
