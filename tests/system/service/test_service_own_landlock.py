"""Programs that confine themselves with Landlock: their rules for TCP connects, and `--allow-renames`."""

import pytest

from appswitch.linux.isolation import landlock
from support.needs import need
from system.service.acting import source
from system.service.killing import kill, status

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(landlock.abi() < landlock.NETWORK_ABI, reason="this kernel has no Landlock for TCP"),
    pytest.mark.security,
]

ALL = [81, 82, 83]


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


def test_other_threads_are_spared(actor):
    program = prepared(actor(options=["--trace=/dev/null"]))
    program("seen = []; thread = threading.Thread(target=lambda: (restrict(ports=[]), seen.append(open_ports())))")
    program("thread.start(); thread.join()")
    assert program("[*seen, open_ports()]") == [[], ALL]


def test_rules_that_cannot_be_enforced_are_reported(shared, python):
    code = f"{source('own_landlock')}\nrestrict(ports=[])\nrestrict(ports=[])"
    line = [need("prlimit"), "--locks=10", *shared.command_line([python, "-S", "-c", code])]
    program = shared.start(line, "limited", shared.mode.program_owner)
    assert program.wait() == 0
    assert program.errors().count("own Landlock rules for TCP connects are not enforced") == 1


def test_rules_survive_the_switchs_processes(switch, own_actor):
    program = prepared(own_actor())
    program("restrict(ports=[82])")
    kill(switch, *(role for role in status(switch)[0] if role.startswith("worker")))
    assert program("open_ports()") == [82]
    switch.cli("down", "--force")
    switch.up()
    assert program("open_ports()") == [82]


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
