"""Programs keep their user, their groups and DNS on a host that has them only from lookup daemons."""

import json
import socket
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest

from support import modes
from support.command import installed_command
from support.launcher import launcher_of
from support.modes import ORDINARY, Person
from support.needs import need
from support.program import Program, wait_until
from system.service.host_directory import HostWithDirectory
from system.service.nscd import HOST_REQUESTS, Nscd

pytestmark = [pytest.mark.slow, pytest.mark.same_without_core]
TEAM, LOCAL = 4400, 4401
PASSWD, GROUP = "root:x:0:0::/:/bin/sh", f"root:x:0:\nlocal:x:{LOCAL}:\n"
ONLY_RESOLVED = "passwd: files\ngroup: files\nhosts: resolve [!UNAVAIL=return] nosuch\n"
USER_LINE = f"remote:x:{ORDINARY.uid}:{ORDINARY.gid}:Re mote:/home/remote:/bin/sh\n"
GROUP_LINES = f"staff:x:{ORDINARY.gid}:\nteam:x:{TEAM}:remote,other\n"


class Workstation(HostWithDirectory):
    nscd: Nscd

    def shell(self, script: str, *options: str, way: str = "launcher") -> Program:
        """Start a script as the ordinary user, with supplementary groups."""
        command = self.command_line(["sh", "-c", script], options=options)
        user = [need("setpriv"), f"--reuid={ORDINARY.uid}", f"--regid={ORDINARY.gid}", f"--groups={TEAM},{LOCAL}"]
        variables = {"HOME": "/home/remote"} | ({"APPSWITCH_WITHOUT": "launcher"} if way == "python" else {})
        program = self.start([*user, *command], "shell", modes.MYSELF, variables)
        self.programs.append(program)
        return program

    def output(self, script: str, *options: str, way: str = "launcher") -> str:
        before = self.ask("status")["launched"]
        program = self.shell(script, *options, way=way)
        assert program.wait() == 0, program
        assert self.ask("status")["launched"] - before == (way == "launcher")
        return program.output()


@pytest.fixture(scope="module")
def host(appswitch_command: Callable[[Person], Path]) -> Iterator[Workstation]:
    if modes.MYSELF.uid != 0:
        pytest.skip("a host with an /etc of its own needs root")
    launcher_of(installed_command())
    groups = {ORDINARY.gid: (b"staff", []), TEAM: (b"team", [b"remote", b"other"])}
    with pytest.MonkeyPatch.context() as patch:
        patch.delenv("APPSWITCH_WITHOUT", raising=False)
        with closing(Workstation(1, modes.MODES[1], appswitch_command)) as made:
            made.nscd = Nscd(made.var / "nscd/socket", ORDINARY.uid, ORDINARY.gid, groups)
            files = {"passwd": PASSWD, "group": GROUP, "nsswitch.conf": ONLY_RESOLVED, "hosts": "192.0.2.1 listed\n"}
            for name, text in {**files, "resolv.conf": "# empty\n"}.items():
                made.replace(name, text)
            with closing(made.nscd):
                made.up()
                yield made


@pytest.mark.parametrize("options", [["--egress-allow", "none"], ["--sandbox"]], ids=["list", "sandbox"])
@pytest.mark.parametrize("way", ["launcher", "python"])
def test_accounts_and_names_survive_without_the_daemons(host: Workstation, way: str, options: list[str]) -> None:
    host.nscd.asked.clear()
    script = "whoami; cat /etc/passwd /etc/group; getent hosts listed; getent ahostsv4 web | head -1"
    found = host.output(script, "--name", "web", *options, way=way)
    accounts = f"remote\n{PASSWD}\n{USER_LINE}{GROUP}{GROUP_LINES}"
    assert found.startswith(accounts)
    listed, web = found.removeprefix(accounts).splitlines()
    assert (listed.split(), web[:4]) == (["192.0.2.1", "listed"], "100.")
    assert not HOST_REQUESTS.intersection(host.nscd.asked)


def test_the_launcher_leaves_a_truncated_reply_to_python(host: Workstation) -> None:
    host.nscd.cut = 45
    try:
        assert host.output("cat /etc/passwd", way="fallback") == PASSWD
    finally:
        host.nscd.cut = None


def test_they_survive_when_the_host_replaces_its_files(host: Workstation) -> None:
    program = host.shell("echo started; exec sleep 600")
    program.wait_output("started")
    etc = Path(f"/proc/{program.pid}/root/etc")
    added = "added:x:4500:4500::/:/bin/sh\n"
    host.replace("passwd", f"{PASSWD}\n{added}")
    host.replace("nsswitch.conf", f"# changed\n{ONLY_RESOLVED}")

    def seen() -> tuple[str, str]:
        return (etc / "passwd").read_text(), (etc / "nsswitch.conf").read_text()

    wanted = f"{PASSWD}\n{added}{USER_LINE}", "# changed\npasswd: files\ngroup: files\nhosts: files dns nosuch\n"
    wait_until(lambda: seen() == wanted, lambda: str(seen()))
    host.replace("passwd", PASSWD)


def test_queries_go_to_systemd_resolved_if_the_hosts_programs_ask_that(host: Workstation) -> None:
    (host.var / "systemd/resolve/stub-resolv.conf").write_text("nameserver 127.0.0.53\noptions timeout:1\n")
    with host.namespace.call(lambda: socket.socket(type=socket.SOCK_DGRAM)) as stub:
        stub.bind(("127.0.0.53", 53))
        stub.settimeout(30)
        program = host.shell("while sleep 0.2; do getent hosts outside.test; done")
        assert b"\7outside\4test" in stub.recv(512)
        program.send_signal(9)


@pytest.mark.extended
def test_doctor_names_the_source_that_programs_lose(host: Workstation) -> None:
    findings = json.loads(host.control("doctor", "-o", "json").stdout)
    texts = [finding["text"] for finding in findings if finding["check"] == "resolver"]
    assert "programs find no hosts by nosuch in /etc/nsswitch.conf, because it needs nscd" in texts
    assert not any("do not use DNS" in text for text in texts)
