"""Root lends its privileges to no socket, connection, file, link or process that a user has supplied."""

import os
import pty
import shutil
import socket
import struct
import subprocess
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from appswitch.control import paths
from appswitch.features.containers.engines import pod_files
from appswitch.features.containers.runtime import operations
from appswitch.features.containers.supervisor.name_watch import NameWatch
from appswitch.features.kernel.launch import network_files
from appswitch.linux.isolation import untrusted
from appswitch.linux.process import procfs
from appswitch.linux.sockets import tcp_table
from appswitch.switch.loop import SupervisorLoop
from support.modes import MODES, MYSELF, ORDINARY, Person
from support.program import DEADLINE, wait_until
from support.switch import Switch, pids_with_environment

pytestmark = [
    pytest.mark.slow,
    pytest.mark.same_without_core,
    pytest.mark.skipif(MYSELF.uid != 0, reason="it takes root and two other users"),
]
OTHER = Person(ORDINARY.uid + 1, ORDINARY.gid + 1)
AS_USER = f"--user={ORDINARY.uid}:{ORDINARY.gid}"
LISTEN = "import socket; socket.socket().listen()"
BAD_LINK = f"a link of user {ORDINARY.uid}, who may not open its target"


@pytest.fixture(scope="module")
def switch(appswitch_command):
    with closing(Switch(MODES[2], appswitch_command)) as made:
        made.up()
        yield made


@pytest.fixture(scope="module")
def altered_run(switch, appswitch_command):
    script = shutil.copy(Path(__file__).with_name("src") / "altered_run.py", switch.base)

    def run(change, person, *options):
        python = appswitch_command(ORDINARY).with_name("python")
        program = switch.start([str(python), script, change, "run", *options, "--", "true"], "altered", person)
        return program.wait(), program.errors()

    return run


def users_link(path, target):
    path.symlink_to(target)
    os.lchown(path, ORDINARY.uid, ORDINARY.gid)
    return path


@pytest.fixture(scope="module")
def closed_link(switch):
    """The user's link to a readable file in another user's closed home."""
    (home := switch.base / "home").mkdir(0o700)
    (home / "notes").write_text("dummy.example\n")
    OTHER.give(home)
    return users_link(switch.work / "closed", home / "notes")


@pytest.fixture(scope="module")
def open_link(switch):
    (switch.base / "public").write_text("public.example\n")
    return users_link(switch.work / "open", "../public")


@contextmanager
def child_of_shell(person, *wrapper, setup="true", cwd="/"):
    """Yield the pid of a process whose parent is this person's shell."""
    argv = [*wrapper, "sh", "-ec", f"{setup}; sh -c 'read pid _ </proc/self/stat; echo $pid; read _'; true"]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(argv, cwd=cwd, **pipes, **person.popen_arguments()) as shell:
        yield int(shell.stdout.readline())


@pytest.mark.parametrize("change", ["host:acceptors,diags,dns,route", "host:route", "host:dns", "engine", "server"])
def test_a_user_hands_over_only_sockets_of_a_namespace_of_their_own(altered_run, change):
    status, errors = altered_run(change, ORDINARY)
    assert (status, f"not in a namespace of user {ORDINARY.uid}" in errors) == (125, True), errors


def test_the_connection_of_run_user_is_no_longer_roots(altered_run, switch):
    assert altered_run("nothing", MYSELF, AS_USER) == (0, "")
    assert "not in a namespace of user" in altered_run("host:route", MYSELF, AS_USER)[1]
    assert "already has an identity" in altered_run("down", MYSELF, AS_USER)[1]
    assert switch.processes()


def test_the_writer_of_a_users_hosts_cache_is_not_root(switch):
    def users():
        pids = pids_with_environment(f"APPSWITCH_RUN_DIR={switch.run_dir}")
        return [procfs.status(pid)["Uid"].split() for pid in pids if procfs.process_name(pid) == "appswitch-hosts"]

    program = switch.run(["sleep", "600"], options=[AS_USER, "--generator=kernel", "--hosts-cache"], user=MYSELF)
    wait_until(lambda: users() == [[str(ORDINARY.uid)] * 4], lambda: f"{users()} {program}")
    program.stop()


def test_a_trace_file_is_written_with_the_users_rights(switch, python):
    """Only a writer with root's privileges leaves the set-user-ID bit in place."""
    (dummy := switch.base / "dummy").touch()
    OTHER.give(dummy)
    dummy.chmod(0o4666)
    command = switch.command_line([python, "-c", LISTEN], options=["--trace"])
    assert switch.start(["sh", "-c", f'exec "$@" 2>>{dummy}', "sh", *command], "traced", ORDINARY).wait() == 0
    wait_until(lambda: "listen" in dummy.read_text(), dummy.read_text)
    assert dummy.stat().st_mode & 0o7777 == 0o666


def test_the_reader_of_a_trace_sees_the_user_as_its_sender(switch, python):
    ours, theirs = socket.socketpair(type=socket.SOCK_DGRAM)
    with ours, theirs:
        ours.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
        ours.settimeout(DEADLINE)
        switch.check([python, "-c", LISTEN], options=["--trace"], stderr=theirs, status=0)
        _, [(_, _, sender)], _, _ = ours.recvmsg(4096, 64)
    pid, uid, _ = struct.unpack("=iII", sender)
    assert (pid in switch.processes(), uid) == (False, ORDINARY.uid)


def test_a_trace_never_goes_to_another_terminal_of_the_same_name(switch, python):
    """Like /dev/tty, /dev/ptmx gives each process that opens it another terminal."""
    master, terminal = pty.openpty()
    with open(master, "rb"), open(terminal, "rb") as reader:
        switch.check([python, "-c", LISTEN], options=["--trace"], stderr=master, status=0)
        assert any(b"listen(" in line for line in reader)


@pytest.mark.parametrize(
    "options", ["--egress-allow=@{}", "--egress-proxy=http://me@127.0.0.1:9 --egress-proxy-password-file={}"]
)
def test_run_follows_a_users_link_with_that_users_rights(switch, closed_link, open_link, options):
    switch.check(["true"], options=[AS_USER, *options.format(open_link).split()], user=MYSELF, status=0)
    refused = switch.check(["true"], options=[AS_USER, *options.format(closed_link).split()], user=MYSELF, status=125)
    assert BAD_LINK in refused.stderr


def test_root_reads_no_other_file_as_the_log_of_a_users_switch(switch, closed_link):
    users_link(switch.work / "run.log", closed_link.readlink())
    assert BAD_LINK in switch.control("logs", "--run-dir", str(switch.work / "run"), status=1).stderr


def test_root_looks_for_its_applications_in_no_folder_that_a_user_can_create():
    assert paths.default_run_dirs(0) == [paths.RunDir(paths.SYSTEM_RUN_DIR)]


def test_roots_own_links_lead_anywhere_but_not_through_a_users(switch, closed_link, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("direct").symlink_to(closed_link.readlink())
    Path("indirect").symlink_to(users_link(switch.work / "folder", closed_link.readlink().parent))
    Path("loop").symlink_to("loop")
    assert untrusted.read_file(f"..//{tmp_path.name}/./direct") == b"dummy.example\n"
    for path, error in [("indirect/notes", BAD_LINK), ("loop", "Too many"), ("direct/", "Not a dir"), ("", "No such")]:
        with pytest.raises(OSError, match=error):
            untrusted.open_file(path, os.O_RDONLY)
    reader, writer = os.pipe()
    with open(reader), open(writer, "w"), open(f"/dev/fd/{reader}", opener=untrusted.open_file) as again:
        assert os.path.sameopenfile(again.fileno(), reader)


def test_a_users_link_does_not_lead_to_what_root_has_open(switch, closed_link):
    with open(closed_link) as file, pytest.raises(OSError, match="Too many levels"):
        untrusted.read_file(users_link(switch.work / "descriptor", f"/proc/self/fd/{file.fileno()}"))


@pytest.mark.parametrize(
    ("count", "path"), [(1, "/dev/fd/3"), (65536, "/proc/self/fd/3")], ids=["unshare", "container"]
)
def test_root_of_a_user_namespace_follows_the_systems_links(switch, appswitch_command, count, path):
    """These belong to the host's root, who appears as nobody there."""
    python = appswitch_command(ORDINARY).with_name("python")
    code = f"from appswitch.launch.allow_list_file import expand; print(expand(['@{path}']))"
    holder = switch.start(["unshare", "--user", "sh", "-c", "echo ready; exec sleep 600"], "holder", ORDINARY)
    switch.programs.append(holder)
    holder.wait_output("ready")
    for name in ("uid_map", "gid_map"):
        Path(f"/proc/{holder.pid}/{name}").write_text(f"0 {ORDINARY.uid} {count}")
    argv = ["nsenter", "-U", "-t", str(holder.pid), "sh", "-c", 'echo a.test | "$@" 3<&0', "sh", python, "-c", code]
    assert subprocess.check_output(argv, text=True, cwd="/").split() == ["a.test"]


def test_a_containers_files_of_etc_are_neither_anothers_nor_endless(closed_link, open_link, tmp_path):
    def config(source):
        return {"mounts": [{"destination": "/etc/resolv.conf", "source": str(source)}]}

    (huge := tmp_path / "huge").touch()
    os.truncate(huge, untrusted.MAX_FILE_SIZE + 1)
    assert operations._mounted(config(open_link), "/etc/resolv.conf") == b"public.example\n"
    for source, error in [(closed_link, BAD_LINK), (huge, "more than 128 MiB")]:
        with pytest.raises(OSError, match=error):
            operations._mounted(config(source), "/etc/resolv.conf")
        with pytest.raises(OSError, match=error):
            pod_files.keep_resolv_conf(tmp_path, config(source))


@pytest.mark.parametrize(
    ("person", "wrapper"),
    [(MYSELF, []), (ORDINARY, []), (MYSELF, ["unshare", "--pid", "--fork"])],
    ids=["root", "user", "container"],
)
def test_a_process_that_reuses_a_containers_pid_supplies_no_names(tmp_path, caplog, person, wrapper):
    watch = NameWatch(SupervisorLoop(), print)
    with child_of_shell(person, *wrapper) as pid:
        watch.names(1, pid, str(tmp_path))
        watch.forget(1)
    assert ("not one of the host's root" in caplog.text) == (person is ORDINARY or bool(wrapper))


@pytest.mark.parametrize(
    ("person", "command", "count"),
    [(MYSELF, "cp", 1), (MYSELF, "ln -s", 0), (MYSELF, "install -T /etc/passwd $tcp; :", 0), (ORDINARY, "cp", 0)],
    ids=["own", "link", "other-text", "user"],
)
def test_only_the_kernel_generators_own_tcp_tables_are_opened(switch, person, command, count):
    (dummy := switch.base / "table").write_bytes(tcp_table.header(socket.AF_INET))
    setup = f"cd /proc/fs; mount -t tmpfs none nfsd; mkdir nfsd/net; tcp=nfsd/net/tcp; {command} {dummy} $tcp"
    with child_of_shell(person, "unshare", "-m" if person is MYSELF else "-rm", setup=setup) as pid:
        fds = network_files.open_tcp_tables(pid)
    for fd in fds:
        os.close(fd)
    assert len(fds) == count
