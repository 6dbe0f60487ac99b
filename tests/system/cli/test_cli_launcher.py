"""The compiled launcher: programs and users see what they see with Python, and it is really used."""

import difflib
import os
import re
import resource
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path

import build_launcher
import pytest

from appswitch.cli.commands import load
from appswitch.cli.main import COMMANDS
from appswitch.cli.parsing import help
from appswitch.launch import launcher
from support import modes
from support.command import installed_command
from support.launcher import launcher_of
from support.modes import MYSELF, ORDINARY, Person
from support.ports import quiet_ports
from support.program import DEADLINE, wait_until
from support.switch import PATH, Switch

Outcome = tuple[int, str, str]
one_mode = pytest.mark.parametrize("mode", modes.possible()[-1:], ids=str)

#: No shell in between, for it would reset signals.
PROCESS = ["cat", *(f"/proc/self/{name}" for name in ("status", "limits", "environ", "cmdline", "personality"))]
#: Lines of /proc/self/status that differ between any two processes.
VARYING = re.compile(r"^(Vm|Rss|NS\w+id|Tgid|Ngid|SigQ|FDSize|\w+_ctxt_switches).*\n", re.MULTILINE)
SURROUNDINGS = """
pwd -P; ls /proc/$$/fd; hostname; cat /etc/hosts /etc/resolv.conf /proc/$$/uid_map /proc/$$/gid_map /proc/$$/setgroups
stat -Lc '%a %u' /etc/hosts /etc/resolv.conf; cut -d' ' -f4- /proc/$$/mountinfo
for kind in user net mnt uts ipc pid; do readlink /proc/$$/ns/$kind | grep -cFx "$(echo "$HOST" | grep ^$kind)"; done
ip -d address
for family in -4 -6; do ip $family route show table all; ip $family rule; done
for table in tcp tcp6 udp udp6; do awk '{print $2, $4, $8}' /proc/net/$table | sort; done
grep -rs '' /proc/sys/net --exclude='*_key' --exclude='*_count' | sort
"$0" -ISc '
import ctypes
libc = ctypes.CDLL(None)
libc.prctl(38, 1, 0, 0, 0)
ruleset = libc.syscall(444, bytes(8) + bytes([1]) + bytes(7), 16, 0)
print("free layers of Landlock:", sum(libc.syscall(446, ruleset, 0) == 0 for _ in range(20)))'
"""


@pytest.fixture(autouse=True)
def _with_launcher(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("APPSWITCH_WITHOUT", raising=False)
    launcher_of(installed_command())


def free_port() -> int:
    for port in quiet_ports():
        with socket.socket() as sock, suppress(OSError):
            sock.bind(("127.0.0.1", port))
            return port
    raise AssertionError("no port is free")


def unusual_process() -> None:
    os.umask(0o077)
    resource.setrlimit(resource.RLIMIT_NOFILE, (100, 200))
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1, signal.SIGCHLD])
    for number in (signal.SIGHUP, signal.SIGINT):  # Python alone cannot know of SIGPIPE: see test_cli_signals.py
        signal.signal(number, signal.SIG_IGN)


def same_on_both_paths(switch: Switch, arguments: Sequence[str], *, launched: bool) -> Outcome:
    """Runs `appswitch run ARGUMENTS` as typed, then with Python alone."""
    command, person = switch.command_line([])[0], switch.mode.program_owner
    python = str(Path(command).with_name("python"))
    namespaces = "\n".join(os.readlink(path) for path in Path("/proc/self/ns").iterdir())
    env = {"HOST": namespaces, "LC_CTYPE": "POSIX", "ODD": "\udcff\n="}
    before, outcomes = switch.ask("status")["launched"], []
    for prefix in ([command], [python, command]):
        with open(os.devnull) as inherited:
            options = {"preexec_fn": unusual_process, "pass_fds": [inherited.fileno()]}
            program = switch.start([*prefix, "run", *arguments], "run", person, env, **options)
        code = program.wait()
        output = program.output().replace(f"\nPid:\t{program.pid}\n", "\nthe caller's pid\n")
        outcomes.append([str(code), *VARYING.sub("", output).split("\n"), program.errors()])
        wait_until(lambda: not switch.ask("ps"), lambda: "the program to be gone")
        assert switch.ask("status")["launched"] == before + launched, program
    differences = "\n".join(difflib.unified_diff(*outcomes, "launcher", "Python", n=0))
    assert not differences, differences
    return code, output, program.errors()


def test_programs_see_the_same(switch: Switch, python: str) -> None:
    options = f"""--name web --tag a=b --balance=random --expose 127.0.0.1:{free_port()}:80 --open {free_port()}:81
        --link db=other --wait-for other --egress deny --health http:/ --wait-timeout 1m --run-dir {switch.run_dir}"""
    code, output, _ = same_on_both_paths(switch, [*options.split(), *PROCESS], launched=True)
    assert code == 0
    assert "the caller's pid" in output
    assert "\0LC_CTYPE=POSIX\0" in output
    for address in ("10.1.2.3", "fd00:1::5"):
        arguments = ["--ip", address, "--", "sh", "-c", SURROUNDINGS, python]
        code, output, errors = same_on_both_paths(switch, arguments, launched=True)
        assert (code, errors) == (0, "")
        assert f" {address}/" in output
        assert not re.search("as0@.* state (?!UP)", output)  # a TUN device has no such state


@one_mode
def test_both_paths_tell_an_optional_value_from_the_program(switch: Switch) -> None:
    for line, launched, output in (
        ("--trap-epoll never --health-cut never -- echo a", True, "a\n"),
        ("--trap-epoll echo never -- a", True, "never -- a\n"),
        ("--hostname web1 -- hostname", False, "web1\n"),
        ("--name web2 --hostname hostname", False, "web2\n"),
    ):
        assert same_on_both_paths(switch, line.split(), launched=launched)[:2] == (0, output)
    code, _, errors = same_on_both_paths(switch, ["--trace", "calls.log", "--", "true"], launched=False)
    assert (code, "write --trace=calls.log" in errors) == (127, True)


@pytest.mark.extended
@one_mode
def test_users_see_the_same_messages_and_exit_codes(switch: Switch) -> None:
    for name, text in {"plain": 'echo "$0" "$@"; exit 7', "orphan": "#!/none\n", "data": "#!/dev/null\n"}.items():
        (switch.work / name).write_text(text)
        (switch.work / name).chmod(0o755)
    for arguments, launched, code, said in (
        (["--tag", "gruop=1", "./plain", 'é"\\\udcff', "", "--"], True, 7, "warning: "),
        (["./orphan"], True, 127, "interpreter"),
        (["./data"], True, 126, "denied"),
        (["absent"], False, 127, "not found"),
        (["--nmae", "web", "true"], False, 125, "did you mean"),
        (["--hostname=own", "--", "true"], False, 0, ""),
        (["--health", "cmd:true", "--", "true"], False, 0, ""),
        (["./plain", "--run-dir", str(switch.run_dir)], False, 7, ""),
    ):
        outcome = same_on_both_paths(switch, arguments, launched=launched)
        assert outcome[0] == code
        assert said in outcome[2]


@pytest.mark.extended
@one_mode
def test_python_takes_over_after_a_failure_in_the_new_namespaces(switch: Switch) -> None:
    """The launcher has registered the program by then, so it must give the port back."""
    (switch.run_dir / "resolv.conf").unlink()
    arguments = ["--name", "web", "--expose", f"127.0.0.1:{free_port()}:80", "true"]
    code, _, errors = same_on_both_paths(switch, arguments, launched=False)
    assert code == 125
    assert "cannot mount" in errors


DEFAULT_PLACES = f"""
mount -t tmpfs -o mode=755 tmpfs /run && mount -t tmpfs -o mode=755 tmpfs /var/lib || exit
touch "$APPSWITCH_CONFIG"
install -do {ORDINARY.uid} /run/user
user() {{ setpriv --reuid {ORDINARY.uid} --regid {ORDINARY.gid} --clear-groups "$@"; }}
show=(/bin/echo python run grep -om1 '[a-z/]*/stats' /proc/self/mounts)
"$0" up --socket-mode 666 >&2
"$1" "${{show[@]}}"
user "$1" "${{show[@]}}"
user "$0" up >&2
user "$1" "${{show[@]}}" | cut -c -6
rm /run/appswitch/control.sock
user "$1" "${{show[@]}}"
"""


@pytest.mark.extended
@pytest.mark.skipif(MYSELF.uid != 0, reason="root's switch needs root")
def test_it_finds_a_switch_that_is_not_named(appswitch_command: Callable[[Person], Path]) -> None:
    command = appswitch_command(ORDINARY)
    env = {"PATH": PATH, "XDG_RUNTIME_DIR": "/run/user", "APPSWITCH_CONFIG": "/run/empty.toml"}
    shell = ["unshare", "-mnp", "--mount-proc", "--kill-child", "bash", "-c", DEFAULT_PLACES]
    argv = [*shell, command, launcher_of(command)]
    done = subprocess.run(argv, cwd="/", env=env, capture_output=True, text=True, timeout=2 * DEADLINE)
    roots, own = "/run/appswitch/stats", "/run/user/appswitch/stats"
    assert done.stdout.split() == [roots, roots, "python", own], done.stderr


@pytest.mark.slow
def test_a_stale_launcher_is_removed_if_it_cannot_be_rebuilt(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    script, program = tmp_path / "appswitch", tmp_path / launcher.NAME
    script.write_text(f"#!{program} {sys.executable}\npass\n")
    program.write_text("of other sources")
    monkeypatch.setattr(sys, "argv", [str(script)])
    assert "other sources" in str(launcher.why_not())
    monkeypatch.setenv("CC", "false")
    with pytest.raises(subprocess.CalledProcessError):
        build_launcher.install(script)
    assert script.read_text().startswith(f"#!{sys.executable}\nimport sys\n")
    assert "not installed" in str(launcher.why_not())


@one_mode
def test_short_and_full_help_are_the_same(switch: Switch) -> None:
    run = load("run")
    for arguments, text in (
        (["-h"], help.short_help_text(run)),
        (["--name", "web", "-h", "--", "true"], help.short_help_text(run)),
        (["--help"], help.help_text(run)),
    ):
        assert same_on_both_paths(switch, arguments, launched=False) == (0, f"{text}\n", "")
    assert same_on_both_paths(switch, ["--", "echo", "-h"], launched=True) == (0, "-h\n", "")


def test_the_short_help_of_other_commands() -> None:
    app_up = load("app").subcommands["up"]
    for arguments, text in (([], help.short_overview(COMMANDS)), (["app", "up"], help.short_help_text(app_up))):
        assert subprocess.check_output([installed_command(), *arguments, "-h"], text=True) == f"{text}\n"


def test_python_starts_despite_variables_that_would_stop_it() -> None:
    """No Python code can help here, because the interpreter fails before it runs any."""
    env = {"PYTHONHOME": "/nonexistent", "PYTHONHASHSEED": "none"}
    command = [installed_command(), "version"]
    assert subprocess.run(command, env=env, capture_output=True).returncode == 0
    assert subprocess.run(command, env=env | {"APPSWITCH_DEBUG_PYTHON": "1"}, capture_output=True).returncode == 1
