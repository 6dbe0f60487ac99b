"""Programs that confine themselves with Landlock: their rules for ports, and `--allow-renames`."""

from contextlib import closing

import pytest

from appswitch.linux.isolation import landlock
from support import modes
from support.constants import environment_with
from support.needs import need
from support.released import Versions, use
from support.switch import Switch
from system.service.acting import source, start_actor
from system.service.killing import kill, status

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(landlock.abi() < landlock.NETWORK_ABI, reason="this kernel has no Landlock for TCP"),
    pytest.mark.security,
]

ALL = [81, 82, 83]
#: The calls that the kernel denies if a right is granted only for port 91.
DENIED = {"BIND_TCP": ["tcp bind 0", "tcp bind 92"], "CONNECT_TCP": ["tcp connect 92"]}
FLAGS = "0"
if landlock.abi() >= landlock.NO_NEW_PRIVS_ABI:
    FLAGS = "NO_NEW_PRIVS"
    DENIED["BIND_UDP"] = ["udp bind 0", "udp bind 92", "udp connect 91", "udp connect 92"]
    DENIED["CONNECT_UDP"] = ["udp connect 92"]


def prepared(actor):
    actor(source("own_landlock"))
    actor("servers = [listen(port) for port in PORTS]")  # the compiled core connects to open ports itself
    return actor


def after(actor, *steps):
    """Return the value of the last step, when a child of the actor has taken them all."""
    return actor(f"in_child(lambda: [{', '.join(steps)}][-1])")


@pytest.mark.parametrize("generator", ["seccomp", "ptrace"])
def test_rules_hold_for_a_process_and_its_descendants(actor, generator):
    program = prepared(actor(options=["--generator", generator]))
    assert after(program, "restrict(files=True)", "open_ports()") == ALL
    assert after(program, "restrict(ports=[])", "open_ports() + open_ports('::1')") == []
    assert after(program, "restrict(ports=[81, 82])", "in_child(open_ports)") == [81, 82]
    assert after(program, "restrict(ports=[81, 82])", "restrict(ports=[82, 83])", "open_ports()") == [82]
    assert after(program, "restrict(ports=[83])", "restrict(files=True)", "open_ports()") == [83]
    assert after(program, "restrict(ports=[81])", "enter_own_network()", "open_ports()") == [81]
    assert program("open_ports()") == ALL
    assert program.program.errors() == ""


@pytest.mark.parametrize("generator", ["seccomp", "ptrace"])
def test_the_mark_cannot_be_removed(actor, generator):
    program = prepared(actor(options=["--generator", generator]))
    program("import resource; restrict(ports=[81])")
    program("resource.setrlimit(10, (-1, -1))")
    assert program.errno("resource.prlimit(os.getpid(), 10, (-1, -1))") == "EPERM"
    program("ctypes.CDLL(None).syscall({'x86_64': 160, 'aarch64': 164}[os.uname().machine], 10, b'\\xff' * 16)")
    assert program("open_ports()") == [81]


def check_each_right(program, *steps, host="127.0.0.1"):
    for right, denied in DENIED.items():
        restrict = f"restrict(ports=[91], rights={right}, flags={FLAGS})"
        assert after(program, restrict, *steps, f"denied_calls({host!r})") == denied
    assert program("denied_calls()") == []
    assert program.program.errors() == ""


@pytest.mark.parametrize("mode", modes.possible()[-1:], ids=str, indirect=True)
@pytest.mark.parametrize("generator", ["seccomp", "ptrace"])
def test_each_right_of_this_kernel_holds(own_actor, generator):
    """The program is an ordinary user's, because root needs no NO_NEW_PRIVS."""
    program = prepared(own_actor(options=["--generator", generator]))
    check_each_right(program)
    check_each_right(program, host="::1")
    check_each_right(program, "enter_own_network()")


@pytest.mark.parametrize(
    "mode", [mode for mode in modes.possible() if not mode.program_owner.uid], ids=str, indirect=True
)
def test_each_right_holds_under_the_kernel_generator(own_actor):
    check_each_right(prepared(own_actor("web", options=["--generator", "kernel"])))


def test_layers_with_different_rights_add_up(actor):
    layers = [f"restrict(ports=[91], rights={right})" for right in DENIED]
    assert set(after(prepared(actor()), *layers, "denied_calls()")) == set().union(*DENIED.values())


def test_an_unknown_right_is_refused(new_switch, python, actor_file):
    known = {"linux.isolation.landlock_probe.KNOWN_RIGHTS": landlock.ACCESS_NET_CONNECT_TCP}
    site = actor_file.with_name("fewer-rights")
    site.mkdir(exist_ok=True)
    switch = new_switch(env=environment_with(site, known))
    switch.up()

    def try_rights(rights):
        create = f"print(_libc.syscall(444, struct.pack('QQ', 0, {rights}), 16, 0, 0) >= 0)"
        done = switch.check([python, "-S", "-c", "\n".join([source("own_landlock"), create, create])], status=0)
        return done.stdout.split(), done.stderr.count("AppSwitch does not know")

    assert try_rights("BIND_TCP") == (["False"] * 2, 1)
    assert try_rights("CONNECT_TCP") == (["True"] * 2, 0)
    assert try_rights("1 << 60") == (["False"] * 2, 0)


def test_rules_survive_an_upgrade_from_the_previous_release(mode, appswitch_command, public, actor_file, python):
    versions = Versions(appswitch_command, public)
    with closing(Switch(mode, versions.released)) as switch:
        switch.up()
        with closing(start_actor(switch, actor_file.parent, python, None)) as program:
            prepared(program)("restrict(ports=[91])")
            use(switch, versions.today)
            switch.cli("up", "--upgrade")
            assert program("denied_calls()") == DENIED["CONNECT_TCP"]
        use(switch, versions.released)  # its `run` traps Landlock's calls only if the switch says so
        with closing(start_actor(switch, actor_file.parent, python, None)) as program:
            prepared(program)("restrict(ports=[91])")
            assert program("denied_calls()") == DENIED["CONNECT_TCP"]


def test_other_threads_are_spared(actor):
    program = prepared(actor(options=["--trace=/dev/null"]))
    program("seen = []; thread = threading.Thread(target=lambda: (restrict(ports=[]), seen.append(open_ports())))")
    program("thread.start(); thread.join()")
    assert program("[*seen, open_ports()]") == [[], ALL]


def test_rules_that_cannot_be_enforced_are_refused(shared, python):
    code = f"{source('own_landlock')}\nrestrict(files=True)\nprint('files')\nrestrict(ports=[])\nprint('ports')"
    line = [need("prlimit"), "--locks=10", *shared.command_line([python, "-S", "-c", code])]
    program = shared.start(line, "limited", shared.mode.program_owner)
    assert (program.wait(), program.output()) == (1, "files\n")
    assert "own Landlock rules for TCP and UDP are refused" in program.errors()


def test_rules_survive_the_switchs_processes(switch, own_actor):
    program = prepared(own_actor())
    program("restrict(ports=[82]); restrict(ports=[91], rights=BIND_TCP)")
    kill(switch, *(role for role in status(switch)[0] if role.startswith("worker")))
    assert program("open_ports()") == [82]
    switch.cli("down", "--force")
    program("restrict(files=True)")
    switch.up()
    assert program("open_ports()") == [82]
    assert "tcp bind 0" in program("denied_calls()")


def test_files_move_between_folders_with_the_option(actor, shared, actor_file):
    cases = [([], "EXDEV"), (["--allow-renames"], None)]
    if shared.mode.program_owner.uid:
        cases.append((["--allow-renames", "--sandbox", "--read", str(actor_file)], None))
    for options, error in cases:
        program = prepared(actor(options=options, env={"HOME": "/home/elsewhere"}))
        assert program("open_ports()") == ALL
        program("restrict(files=True)")
        assert program("move_file()") == error


def test_the_ban_on_native_connects_stays_with_the_option(actor, shared, actor_file):
    """Each layer uses up one of Landlock's 16, so the number of free ones shows that none is missing."""
    sandbox = ["--sandbox", "--read", str(actor_file)] if shared.mode.program_owner.uid else []
    free_layers = []
    for options in (sandbox, [*sandbox, "--allow-renames"]):
        program = prepared(actor(options=options, env={"HOME": "/home/elsewhere"}))
        free_layers.append(program("count_free_layers()"))
    assert free_layers[0] == free_layers[1] < 16
