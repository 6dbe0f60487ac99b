"""What a sandbox shows of the host's files and environment. The same actor without --sandbox is the control."""

import os

import pytest

from appswitch.features.sandbox.launch.enter import Sandbox
from appswitch.model.sandbox import environment
from appswitch.model.sandbox.request import SandboxError, SandboxRequest
from appswitch.util.text import command_line
from support import modes
from support.launcher import launcher_of, with_compiled_parts, without_python
from support.program import wait_until


def test_only_the_working_folder_is_writable_and_secrets_and_sockets_do_not_exist(laptop, way):
    sockets = [laptop.listen(folder / "agent.sock") for folder in (laptop.home, laptop.runtime, laptop.top)]
    sockets.append(laptop.switch.run_dir / "control.sock")
    attempts = [
        f"read('{laptop.secret}')",
        f"read('../../.ssh/{laptop.secret.name}')",
        f"read('{laptop.switch.run_dir}/switch.log')",
        *(f"connect_unix('{path}')" for path in sockets),
    ]
    control, sandboxed = laptop.actor(sandbox=False, way=way), laptop.actor(way=way)
    assert [control.errno(attempt) for attempt in attempts] == [None] * len(attempts)
    assert [sandboxed.errno(attempt) for attempt in attempts] == ["ENOENT"] * len(attempts)
    assert sandboxed.errno(f"read('/proc/{control.pid}/root{laptop.secret}')") == "ENOENT"
    read_only = ("", "/etc", "/usr", "/dev", "..", laptop.home)
    assert [sandboxed.errno(f"write('{path}/new')") for path in read_only] == ["EROFS"] * len(read_only)

    name = f"made-in-{laptop.top.name}"
    private_folders = (laptop.runtime, "/tmp", "/var/tmp", "/dev/shm")
    for folder in (laptop.project, *private_folders):
        sandboxed(f"write('{folder}/{name}')")
    assert (laptop.project / name).exists()
    assert not any(os.path.exists(f"{folder}/{name}") for folder in private_folders)


@pytest.mark.slow
def test_the_program_cannot_undo_a_mount(laptop, way):
    laptop.file(laptop.project / "keys/token", "secret")
    shown = laptop.file(laptop.home / "notes/today", "text").parent
    actor = laptop.actor("--hide", "keys", "--read", shown, way=way)
    status = dict(line.split(":\t") for line in actor("read('/proc/self/status')").splitlines())
    assert {int(status[name], 16) for name in ("CapInh", "CapPrm", "CapEff", "CapAmb")} == {0}
    assert status["NoNewPrivs"] == "1"
    assert actor.errno("unmount('keys')") == "EPERM"
    actor("become_root_of_new_namespaces()")
    assert actor.errno("unmount('keys')") == "EINVAL"
    assert actor.errno(f"make_writable('{shown}')") == "EPERM"


@pytest.mark.slow
def test_options_add_and_take_away_and_the_deeper_path_decides(laptop):
    laptop.file(laptop.home / "lib/code", "code")
    laptop.file(laptop.home / "lib/private/key", "secret")
    laptop.file(laptop.home / "lib/private/public", "public")
    laptop.folder(laptop.home / "lib/out")
    laptop.file(laptop.project / "deploy/prod/.env", "secret")
    laptop.file(laptop.project / "lock", "locked")
    actor = laptop.actor(
        *("--read=~/lib", "--write", "../../lib/out", "--hide", laptop.home / "lib/private"),
        *("--read", "~/lib/private/public", "--hide", "deploy/prod/.env", "--read", "lock"),
        name="layered",
    )
    lib = laptop.home / "lib"
    assert actor(f"[read('{lib}/code'), os.listdir('{lib}/private'), read('deploy/prod/.env')]") == [
        "code",
        ["public"],
        "",
    ]
    read_only = (lib / "code", lib / "private/new", "lock", "deploy/prod/.env")
    assert {actor.errno(f"write('{path}')") for path in read_only} == {"EROFS"}
    actor(f"write('{lib}/out/result'), write('deploy/prod/other')")
    assert (lib / "out/result").exists()
    # Otherwise the next sandbox would show the secret under another name.
    assert {actor.errno(f"os.rename('{path}', 'moved')") for path in ("deploy", "lock")} == {"EBUSY"}

    [program] = laptop.switch.cli("inspect", "layered", "-o", "json")["programs"]
    shown = program["options"]["sandbox"]
    assert shown["write"] == [f"{lib}/out", str(laptop.project)]
    assert {f"{lib}/private", f"{laptop.project}/deploy/prod/.env"} <= set(shown["hidden"])
    assert {"/usr", str(lib)} <= set(shown["read"])
    assert "/tmp" in shown["private"]
    assert shown["home"] == [actor("os.environ['HOME']")]
    assert ["read", str(lib)] in [line.split()[1:] for line in laptop.switch.cli("inspect", "layered").splitlines()]


@pytest.mark.slow
def test_the_switch_stays_hidden_in_an_added_folder(laptop):
    state = laptop.file(laptop.home / ".local/state/appswitch/apps/copy.json", "{}")
    actor = laptop.actor("--write", laptop.switch.base, "--write", "~/.local")
    assert actor.errno(f"connect_unix('{laptop.switch.run_dir}/control.sock')") == "ENOENT"
    assert actor.errno(f"read('{state}')") == "ENOENT"


@pytest.mark.slow
def test_only_listed_variables_pass(laptop, way):
    given = {"TERM": "xterm", "WANTED": "a b\nc", "LC_SECRET": "secret", "SSH_AUTH_SOCK": "/agent"}
    done = laptop.run("exec env -0", "--pass-env", "WANTED", "--pass-env", "UNSET", env=given, way=way)
    seen = dict(entry.split("=", 1) for entry in done.stdout.split("\0")[:-1])
    assert {name: seen[name] for name in seen.keys() - set(environment.PASSED)} == {
        "WANTED": "a b\nc",
        "APPSWITCH_SANDBOX": "1",
    }
    assert seen["TERM"] == "xterm"
    assert "LC_CTYPE" not in seen


@pytest.mark.slow
def test_a_passed_temporary_folder_is_private(laptop):
    folder = laptop.file(laptop.home / "tmp/old").parent
    laptop.run(f"mktemp; test ! -e {folder}/old", "--pass-env", "TMPDIR", env={"TMPDIR": str(folder)})


@pytest.mark.slow
def test_a_health_command_is_confined_and_its_runner_reveals_nothing(laptop):
    actor = laptop.actor("--health", f"cmd:echo $API_TOKEN $(cat {laptop.secret}) end > health", name="checked")
    actor("server = listen(80)")
    result = laptop.project / "health"
    assert wait_until(lambda: result.exists() and result.read_text(), lambda: "the health command") == "end\n"
    assert actor("shell('cat /proc/[0-9]*/environ 2>/dev/null | grep -c API_TOKEN')[1]") == "0\n"


@pytest.mark.slow
def test_an_inherited_folder_does_not_lead_out(laptop, way):
    folder = os.open(laptop.home, os.O_RDONLY)
    try:
        attempt = f"read('/proc/self/fd/{folder}/.ssh/id_key')"
        assert laptop.actor(sandbox=False, pass_fds=[folder])(attempt) == "secret"
        assert laptop.actor(way=way, pass_fds=[folder]).errno(attempt) == "ENOENT"
    finally:
        os.close(folder)


@pytest.mark.slow
def test_a_file_that_is_saved_outside_is_protected_again(laptop):
    laptop.file(laptop.project / "allowed.txt", "none")
    laptop.file(laptop.project / ".env", "secret")
    laptop.folder(laptop.project / "keys")
    actor = laptop.actor("--egress-allow", "@allowed.txt", "--hide", ".env", "--hide", "keys")

    def is_protected():
        is_read_only = not actor("os.access('allowed.txt', os.W_OK)")
        return is_read_only and actor("[read('.env'), os.listdir('keys')]") == ["", []]

    assert is_protected()
    save = "for file in allowed.txt .env; do echo saved > new; mv new $file; done; rm -r keys; mkdir keys; touch keys/a"
    laptop.native(save)
    wait_until(is_protected, lambda: "the mounts")
    assert actor("read('allowed.txt')") == "saved\n"
    laptop.switch.control("up", "--upgrade", status=0)
    laptop.native(save)
    wait_until(is_protected, lambda: "the mounts, after an upgrade")


@pytest.mark.slow
def test_a_link_in_a_writable_folder_does_not_widen_the_next_sandbox(laptop):
    laptop.script(laptop.secret.with_name("tool"), "true")
    laptop.link(laptop.project / "out", laptop.secret.parent)
    for option in ("--read", "--write"):
        assert f"the symbolic link {laptop.project}/out" in laptop.refusal(option, "out")
    planted = {"PATH": f"{laptop.project}/out:/usr/bin:/bin", "SSL_CERT_FILE": f"{laptop.project}/out/id_key"}
    laptop.run(f"test ! -e {laptop.secret}", env=planted)


@pytest.mark.slow
def test_the_certificates_of_git_and_package_managers_are_readable_but_nothing_beside_them(laptop):
    names = ["GIT_SSL_CAINFO", "PIP_CERT", "npm_config_cafile", "CARGO_HTTP_CAINFO"]
    env = {name: str(laptop.file(laptop.home / "certs" / name, f"{name}\n")) for name in names}
    env["GIT_SSL_KEY"] = str(laptop.file(laptop.home / "certs/key"))
    script = f'cat ${" $".join(names)}; test ! -w $PIP_CERT; test ! -e {env["GIT_SSL_KEY"]}; test -z "$GIT_SSL_KEY"'
    assert laptop.run(script, env=env).stdout.split() == names


@pytest.mark.slow
def test_links_to_granted_paths_work_and_a_linked_list_cannot_be_replaced(laptop):
    laptop.link(laptop.home / ".cache", laptop.folder(laptop.top / "disk/cache"))
    laptop.link(laptop.project / "allowed.txt", laptop.file(laptop.project / "lists/real.txt", "none"))
    script = "touch ~/.cache/made; ! rm allowed.txt; ! rm lists/real.txt"
    done = laptop.run(script, "--write", "~/.cache", "--egress-allow", "@allowed.txt")
    assert done.stderr.count("busy") == 2
    assert (laptop.top / "disk/cache/made").exists()


@pytest.mark.slow
@pytest.mark.parametrize("way", ["launcher", "python"])
def test_a_missing_or_odd_path_is_named(laptop, way):
    laptop.link(laptop.project / "loop", "loop")
    laptop.file(laptop.project / "file")
    for options, expected in (
        (["--read", "no such\nfile"], "--read no such\\nfile does not exist"),
        (["--hide", ".evn"], "--hide .evn does not exist"),
        (["--write", "loop"], "--write loop cannot be used (Too many levels"),
        (["--write", "file/below"], "--write file/below cannot be used (Not a directory)"),
        (["--write", ""], "--write needs the name of a file"),
        (["--read", "/"], "--read cannot take /,"),
        (["--hide", "."], "--hide cannot take the current folder"),
        (["--read", "file", "--hide", "./file"], "file is given to both --read and --hide"),
    ):
        assert expected in laptop.refusal(*options, way=way)


@pytest.mark.slow
def test_unusual_names_work(laptop):
    odd = laptop.folder(laptop.home / os.fsdecode(b"caf\xe9 \n:,-"))
    laptop.run("touch made; cd ~/caf*; touch made", "--write", odd, cwd=laptop.folder(laptop.home / "a b:c"))
    assert (odd / "made").exists()


@pytest.mark.slow
def test_folders_that_would_open_too_much_are_refused(laptop):
    for folder, reason in (
        ("/", "cannot run in /,"),
        (laptop.home, "your home folder"),
        (laptop.top, "which contains your home folder"),
        (laptop.runtime, "other programs keep their files there"),
        ("/var/tmp", "other programs keep their files there"),
    ):
        assert reason in laptop.refusal(cwd=folder)


@pytest.mark.slow
def test_options_that_do_not_fit_are_refused(laptop):
    done = laptop.switch.check(["true"], options=["--hide", ".env"], status=125)
    assert "--hide applies only to a sandbox: add --sandbox" in done.stderr
    done = laptop.run("true", "--pass-env", "TOKEN=hunter2", status=125)
    assert "takes a name without a value" in done.stderr
    assert "hunter2" not in done.stderr
    assert "cannot be used with --sandbox" in laptop.refusal("--generator", "kernel")


@pytest.mark.slow
def test_root_must_give_a_user(switch):
    if modes.MYSELF.uid != 0:
        pytest.skip("this needs root")
    keywords = {"user": modes.MYSELF, "env": {"HOME": "/root"}}
    for options in ([], ["--user", "0"]):
        done = switch.check(["true"], options=["--sandbox", *options], status=125, **keywords)
        assert "cannot confine root" in done.stderr
    modes.ORDINARY.give(switch.work)
    script = "touch made ~/private; id -u; test ! -e /root"
    options = ["--sandbox", "--home", "none", "--user", f"{modes.ORDINARY.uid}:{modes.ORDINARY.gid}"]
    assert (
        switch.check(["sh", "-ec", script], options=options, status=0, **keywords).stdout == f"{modes.ORDINARY.uid}\n"
    )


@pytest.mark.slow
@with_compiled_parts
def test_the_launcher_starts_a_sandbox(laptop, appswitch_command):
    launcher_of(appswitch_command(modes.ORDINARY))
    before = laptop.switch.ask("status")["launched"]
    laptop.run("exit 3", "--egress-allow", "site.example", status=3)
    assert laptop.switch.ask("status")["launched"] == before + 1


@pytest.mark.slow
@with_compiled_parts
def test_the_launcher_runs_nothing_if_its_builder_fails(laptop, appswitch_command):
    command = without_python(launcher_of(appswitch_command(modes.ORDINARY)), "--sandbox", "touch", "started")
    program = laptop.switch.start(command, "launcher", modes.ORDINARY, laptop.env, cwd=laptop.project)
    assert program.wait() == 125
    assert "appswitch: the sandbox" in program.errors()
    assert not (laptop.project / "started").exists()


@pytest.mark.slow
def test_the_launcher_can_leave_a_sandbox_to_python_after_starting_its_builder(laptop):
    """The resolver's address is refused only when the program registers."""
    assert "resolver" in laptop.refusal("--ip", "100.64.0.53")


def test_a_switch_that_ends_during_the_start_is_named(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    request = SandboxRequest(command_line.Values({}, []))
    with pytest.raises(SandboxError, match=f"the switch in {tmp_path}/run ended while the sandbox was starting"):
        Sandbox.plan(request, {b"HOME": b"/home/elsewhere"}, "", f"{tmp_path}/run", [])
