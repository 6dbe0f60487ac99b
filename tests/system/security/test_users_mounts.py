"""Root's switch renews files in its programs' mount namespaces, where a user decides what each path means."""

import os
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest

from appswitch.linux.process import procfs
from support import constants
from support.modes import MODES, MYSELF, ORDINARY, Person
from support.needs import need
from support.program import wait_until
from support.released import Versions, use
from system.service.host_directory import HostWithDirectory

pytestmark = [
    pytest.mark.slow,
    pytest.mark.same_without_core,
    pytest.mark.skipif(MYSELF.uid != 0, reason="it takes root and two other users"),
]
OTHER = Person(ORDINARY.uid + 1, ORDINARY.gid + 1)
AS_USER = f"--user={ORDINARY.uid}:{ORDINARY.gid}"
PASSWD = f"root:x:0:0::/:/bin/sh\nme:x:{ORDINARY.uid}:{ORDINARY.gid}::/home/me:/bin/sh\n"
NESTED = ("unshare", "-rm")


class SharedHost(HostWithDirectory):
    def __init__(self, command):
        super().__init__(1, MODES[2], command)
        self.replace_all("first")
        (home := self.base / "closed").mkdir(0o750)
        os.chown(home, OTHER.uid, 0)
        self.dummy = home / "notes"
        self.dummy.write_text("dummy")

    def replace_all(self, name):
        self.replace("resolv.conf", "nameserver 127.0.1.1\n")
        self.replace("hosts", f"192.0.2.1 {name}\n")
        self.replace("nsswitch.conf", f"# {name}\nhosts: resolve\n")
        self.replace("passwd", f"{PASSWD}{name}:x:4500:4500::/:/bin/sh\n")

    def after(self, script, *wrapper, **run):
        """Start a program that runs a script and then waits."""
        argv = [*wrapper, "sh", "-ec", f"{script}; echo ready; exec sleep 600"]
        program = self.run(argv, env={"HOME": "/home/me"}, **run)
        program.wait_output("ready")
        return program

    def wait_log(self, text):
        wait_until(lambda: text in (self.run_dir / "switch.log").read_text(), self.describe)

    def wait_renewed(self, program, name):
        def is_renewed():
            hosts, sources = seen(program, "hosts"), seen(program, "nsswitch.conf")
            has_own_files = os.uname().nodename in hosts and "127.0.1.1" not in seen(program, "resolv.conf")
            return has_own_files and name in hosts and sources.startswith(f"# {name}\nhosts: files dns")

        wait_until(is_renewed, self.describe)


def seen(program, name):
    return Path(f"/proc/{program.pid}/root/etc/{name}").read_text()


@pytest.fixture
def host(appswitch_command):
    with closing(SharedHost(appswitch_command)) as made:
        yield made


def test_the_work_has_only_the_users_rights_and_logs_through_its_parent(host):
    def log_of(uid, *namespaces):
        process = host.start([*namespaces, "sh", "-c", "echo ready; exec sleep 600"], "own", ORDINARY)
        host.programs.append(process)
        process.wait_output("ready")
        argv = [sys.executable, Path(__file__).with_name("src") / "work_in_mounts.py", process.pid, uid, host.dummy]
        return subprocess.run(list(map(str, argv)), capture_output=True, text=True, check=True).stderr

    [line] = log_of(ORDINARY.uid, "unshare", "-rmn").splitlines()
    assert line.endswith(r"'reads=False; imports=False; has_log=False; traceable=0; RuntimeError: two\nlines'")
    created = (host.work / "created").stat()
    assert (created.st_uid, created.st_gid) == (ORDINARY.uid, ORDINARY.gid)
    assert log_of(OTHER.uid, "unshare", "-rmn") == ""  # the namespace is another user's
    assert log_of(ORDINARY.uid, "unshare", "-rn") == ""  # it is root's


@pytest.mark.parametrize(
    ("person", "options"),
    [(ORDINARY, []), (MYSELF, ["--generator=kernel", AS_USER]), (MYSELF, [])],
    ids=["member", "kernel", "root"],
)
def test_links_and_mounts_in_place_of_the_switchs_files_are_not_followed(host, person, options):
    host.up()
    (roots := host.base / "roots").touch(0o600)
    script = f"""
        mount -t tmpfs none {host.run_dir}; cd {host.run_dir}; mkdir stats; touch switch.log stats/hosts stats/passwd
        ln -s {host.dummy} resolv.conf; ln -s {host.dummy} stats/passwd-added; mkfifo stats/nsswitch.conf
        mount --bind {roots} switch.log; mount --bind {roots} stats/hosts"""
    program = host.after(script, *NESTED, user=person, options=options)
    host.replace_all("second")
    for name in ("resolv.conf", "hosts", "nsswitch.conf", "passwd-added"):
        host.wait_log(f"{name} is not the")
    assert "dummy" not in seen(program, "resolv.conf") + seen(program, "passwd")
    assert roots.read_text() == ""


def test_a_sandbox_reaches_no_file_of_its_user_through_the_switch(host):
    host.up()
    (key := host.base / "key").write_text("dummy")
    ORDINARY.give(key)
    outside = f"/proc/{os.getpid()}/root{key}"
    script = f"cd {host.run_dir}/stats; touch group passwd-added; ln -s {outside} group-added; ln -s {outside} passwd"
    program = host.after(script, options=["--sandbox"])
    host.replace_all("second")
    host.wait_log("group-added is not the program's own file")
    assert "dummy" not in seen(program, "group")
    assert key.read_text() == "dummy"


def test_a_program_cannot_make_root_fill_a_huge_hosts_file(host):
    host.up()
    script = f"truncate -s 200M {host.run_dir}/stats/hosts"
    program = host.after(script, user=MYSELF, options=["--generator=kernel", AS_USER])
    host.replace_all("second")
    own = Path(f"/proc/{program.pid}/root{host.run_dir}/stats/hosts")
    wait_until(lambda: own.stat().st_size < 1000, host.describe)
    host.wait_renewed(program, "second")


@pytest.mark.parametrize(("timeout", "neighbour"), [(600, OTHER), (3, ORDINARY)], ids=["other-user", "same-user"])
def test_a_hanging_mount_does_not_stop_the_renewal(host, timeout, neighbour):
    limit = {"switch.supervisor.programs.mount_namespaces.TIMEOUT": timeout}
    host.control("up", *host.mode.up_options, env=constants.environment_with(host.base, limit), status=0)
    hanging = host.after("true")
    program = host.after("true", user=MYSELF, options=[f"--user={neighbour.uid}:{neighbour.gid}"])
    with open("/dev/fuse", "r+b", buffering=0) as server:  # it never answers
        options = f"fd=0,rootmode=40000,user_id={ORDINARY.uid},group_id={ORDINARY.gid},allow_other"
        mount = ["mount", "-inc", "-t", "fuse", "-o", options, "none", host.run_dir]
        subprocess.run(["nsenter", "-m", "-t", str(hanging.pid), *mount], stdin=server, check=True)
        for name in ("second", "third"):
            host.replace_all(name)
            host.wait_renewed(program, name)
        if neighbour is ORDINARY:
            host.wait_log(f"in process {hanging.pid}: 'its files did not answer within 3 seconds'")


@pytest.mark.parametrize("release", ["today", "previous"])
def test_the_hosts_files_are_followed_in_each_kind_of_program(host, appswitch_command, public, release):
    if release != "today":
        versions = Versions(appswitch_command, public)
        versions.build_hooks()
        use(host, versions.released)
    host.up()
    (home := host.base / "agent").mkdir()
    ORDINARY.give(home)
    (hidden := host.work / "secret").write_text("first")
    sandbox = host.after("true", options=["--sandbox", f"--home={home}", "--hide=secret"])
    programs = [
        sandbox,
        host.after("true"),
        host.after("true", *NESTED),
        host.after("true", user=MYSELF),
        host.after("true", *NESTED, user=MYSELF),
        host.after("true", user=MYSELF, options=[AS_USER]),
        host.after("true", user=MYSELF, options=[AS_USER, "--generator=kernel"]),
    ]
    if release != "today":
        use(host, appswitch_command)
        host.up("--upgrade")
    for name in ("second", "third"):
        host.replace_all(name)
        for program in programs:
            host.wait_renewed(program, name)
        wait_until(lambda name=name: f"::{home}:/bin/sh\n{name}:" in seen(sandbox, "passwd"), host.describe)
    (host.work / "new").write_text("second")
    (host.work / "new").replace(hidden)
    wait_until(lambda: Path(f"/proc/{sandbox.pid}/root{hidden}").read_text() == "", host.describe)
    assert "cannot" not in host.cli("logs", "--level", "warning")


def test_the_target_of_a_linked_hosts_file_is_followed(host):
    host.up()
    program = host.after("true")
    (target := host.work / "list").write_text("192.0.2.1 linked\n")
    (host.etc / "new").symlink_to(target)
    (host.etc / "new").replace(host.etc / "hosts")
    own = Path(f"/proc/{program.pid}/root{host.run_dir}/stats/hosts")
    wait_until(lambda: "linked" in own.read_text(), host.describe)
    target.write_text("192.0.2.1 edited\n")
    wait_until(lambda: "edited" in own.read_text() and seen(program, "hosts") == own.read_text(), host.describe)

    subprocess.run(["ln", "-sf", host.dummy, target], check=True, **ORDINARY.popen_arguments())
    host.wait_log(f"a link of user {ORDINARY.uid}, who may not open its target")
    assert "dummy" not in own.read_text()


def test_a_linked_hosts_file_is_followed_when_a_folder_on_its_way_is_replaced(host):
    def link(name, target):
        (host.etc / "new").symlink_to(target)
        (host.etc / "new").replace(host.etc / name)

    def wait_for(name):
        wait_until(lambda: name in seen(program, "hosts"), host.describe)

    for name in ("one", "two", "three"):
        (host.base / name).mkdir()
        (host.base / name / "hosts").write_text(f"192.0.2.1 {name}.test\n")
    link("static", host.base / "one")  # as on NixOS
    link("hosts", "../etc/static/hosts")
    host.up()
    program = host.after("true")
    link("static", host.base / "two")
    wait_for("two.test")
    (host.base / "two").rename(host.base / "old")
    (host.base / "three").rename(host.base / "two")
    wait_for("three.test")
    (host.base / "two/hosts").write_text("192.0.2.1 four.test\n")
    wait_for("four.test")


def test_a_read_only_namespace_gets_the_programs_files_again(host):
    host.up()
    program = host.after("true", need("bwrap"), "--die-with-parent", "--ro-bind", "/", "/")
    [child] = procfs.children(program.pid)
    host.replace_all("second")
    host.wait_renewed(SimpleNamespace(pid=child), "second")


def test_a_copy_that_no_namespace_can_write_does_not_hide_the_hosts_new_file(host):
    host.up()
    drop_root = ["setpriv", f"--reuid={ORDINARY.uid}", f"--regid={ORDINARY.gid}", "--clear-groups"]
    program = host.after("true", *drop_root, *NESTED, user=MYSELF)
    host.replace("hosts", "192.0.2.1 second\n")
    host.wait_log("/etc/hosts: the program's copy is outdated")
    assert "second" in seen(program, "hosts")
