"""`doctor`, `run`, the demo and `apparmor` in restricted places. Each test has its own network, /run and /etc."""

import json
import os
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from external.containers.machine import APPSWITCH, Machine

pytestmark = pytest.mark.slow

LISTENER = """
import subprocess, sys
from appswitch.linux.syscalls import seccomp
from appswitch.linux.bpf import classic
program = classic.FilterAssembler()
program.ret(classic.ALLOW)
seccomp.install(program.assemble())
sys.exit(subprocess.call(sys.argv[1:]))
"""
LOW_PORTS = """
import socket
socket.create_server(("", 80))
server, client = socket.socket(type=socket.SOCK_DGRAM), socket.socket(type=socket.SOCK_DGRAM)
server.bind(("", 123))
client.sendto(b"hello", ("web", 123))
print(server.recv(9).decode(), open("/proc/sys/net/ipv4/conf/as0/accept_local").read())
"""


@pytest.fixture
def machine() -> Iterator[Machine]:
    if os.geteuid() != 0:
        pytest.skip("making these places needs root")
    with Machine() as made:
        yield made


def trial(machine: Machine, before: str = "", status: int = 0) -> dict[str, str]:
    rows = json.loads(machine.sh(f"{before} {APPSWITCH} doctor -o json", status))
    [row] = [row for row in rows if row["check"] == "run"]
    return row


@pytest.mark.extended
def test_doctor_leaves_nothing_behind(machine: Machine) -> None:
    own_tmp = "mount --bind /tmp /mnt; mount -t tmpfs none /tmp; for d in /mnt/*/; do ln -s $d /tmp; done"
    machine.sh(own_tmp)
    before = machine.sh("ls -A /tmp /run")
    assert "temporary switch" in trial(machine, "APPSWITCH_NODE_INTERFACE=lo")["text"]
    assert machine.sh("ls -A /tmp /run") == before
    machine.until("! pgrep -r DRS -f 'as-docto[r]-'")


@pytest.mark.extended
def test_under_a_foreign_listener(machine: Machine) -> None:
    (machine.folder / "listener.py").write_text(LISTENER)
    machine.sh("appswitch up --workers 1")
    assert "running switch" in trial(machine)["text"]
    assert "running switch" in trial(machine, f"{sys.executable} listener.py")["text"]


@pytest.mark.extended
def test_the_demo_prints_the_diagnosis(machine: Machine) -> None:
    demo = Path(__file__).parents[3] / "tools/demo.py"
    said = machine.sh(f"setpriv --bounding-set -sys_admin,-net_admin {sys.executable} {demo}", 1)
    assert "--cap-add SYS_ADMIN --cap-add NET_ADMIN" in said.partition("\nFix: ")[2]


@pytest.mark.extended
@pytest.mark.parametrize("uid", [0, 65534])
def test_a_read_only_proc_sys_stops_no_program(machine: Machine, uid: int) -> None:
    (machine.folder / "low.py").write_text(LOW_PORTS)
    machine.sh(f"mount --bind -o ro /proc/sys /proc/sys; chown {uid} .")
    user = f"APPSWITCH_WORKERS=1 setpriv --reuid {uid} --regid {uid} --clear-groups"
    assert machine.sh(f"{user} {APPSWITCH} run --name web -- {sys.executable} low.py").endswith("hello 1")
    assert "/proc/sys is read-only" in machine.sh(f"{user} {APPSWITCH} doctor || true")


@pytest.mark.extended
def test_doctor_explains_a_hidden_proc_sys(machine: Machine) -> None:
    said = machine.sh(f"unshare -m sh -c 'mount -t proc -o subset=pid proc /proc && {APPSWITCH} doctor'")
    assert "/proc/sys is hidden" in said
    assert "cannot be checked" not in said


def test_the_apparmor_profile_is_installed_and_removed(machine: Machine) -> None:
    """A script stands in for the parser: nothing is loaded into the kernel."""
    parser = machine.folder / "apparmor_parser"
    parser.write_text('#!/bin/sh\necho "$1" >>calls; cat >given; exit ${FAIL:-0}\n')
    parser.chmod(0o755)
    machine.sh(f"mkdir -p /etc/apparmor.d; mount -t tmpfs none /etc/apparmor.d; ln -s {APPSWITCH} appswitch")
    command = "PATH=$PWD:$PATH ./appswitch apparmor"
    assert "AppArmor 4 is not installed" in machine.sh(f"{command} install", 1)
    machine.sh("mkdir /etc/apparmor.d/abi; touch /etc/apparmor.d/abi/4.0")
    assert "did not load" in machine.sh(f"FAIL=1 {command} install", 1)
    machine.sh(f"mkdir other; ln -s {sys.executable} other/appswitch")
    as_interpreter = "import sys; sys.argv[0] = 'other/appswitch'; from appswitch.__main__ import main; exit(main())"
    assert "there is no script" in machine.sh(f'{sys.executable} -c "{as_interpreter}" apparmor install', 1)
    assert machine.sh("ls /etc/apparmor.d") == "abi"
    profile = machine.sh(f"{command} install >/dev/null; cmp given /etc/apparmor.d/appswitch-*; cat given")
    script = machine.sh(f"realpath {APPSWITCH}")
    assert f' "{script}" flags=(unconfined) {{\n  userns,' in profile
    assert machine.sh(f"{command} remove >/dev/null; tail -1 calls; ls /etc/apparmor.d") == "--remove\nabi"
