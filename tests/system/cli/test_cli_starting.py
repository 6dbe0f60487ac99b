"""A switch that `run` starts is in nobody else's service or session (cli/autostart.py)."""

import contextlib
import os
import resource
import signal
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import pytest

from appswitch.linux.isolation import control_groups
from appswitch.linux.process import program_processes
from support import modes
from support.modes import MYSELF
from support.program import DEADLINE, wait_until
from support.switch import Switch

pytestmark = pytest.mark.slow

NewSwitch = Callable[..., Switch]

_HERE = control_groups.own()
as_root = pytest.mark.skipif(
    MYSELF.uid != 0 or _HERE is None or not os.access(_HERE.mount, os.W_OK),
    reason="only root can make control groups, where their file system can be written to",
)


def only(name: str) -> pytest.MarkDecorator:
    return pytest.mark.parametrize(
        "mode", [mode for mode in modes.possible() if mode.name == name], ids=str, indirect=True
    )


@pytest.fixture
def service() -> Iterator[Path]:
    """The control group of a service."""
    with group(f"as-test-{os.getpid()}.service") as made:
        yield made


@contextlib.contextmanager
def group(name: str) -> Iterator[Path]:
    """One as systemd makes them."""
    here = control_groups.own()
    assert here is not None, "these tests need control groups of version 2"
    made = Path(here.mount, name)
    made.mkdir()
    try:
        yield made
        wait_until(lambda: not members(made), lambda: f"the end of {members(made)}", 10)
    finally:
        for pid in members(made):
            os.kill(pid, signal.SIGKILL)
        wait_until(lambda: not members(made), lambda: f"the end of {members(made)}")
        made.rmdir()


def members(group: Path) -> list[int]:
    return [int(line) for line in (group / "cgroup.procs").read_text().split()]


@contextlib.contextmanager
def inside(group: Path) -> Iterator[None]:
    """What is started here begins in the group."""
    here = control_groups.own()
    assert here is not None
    (group / "cgroup.procs").write_text("0")
    try:
        yield
    finally:
        Path(here.mount + here.path, "cgroup.procs").write_text("0")


@pytest.mark.extended
@as_root
@only("root")
def test_the_switch_survives_the_service_that_started_it(new_switch: NewSwitch, service: Path) -> None:
    switch = new_switch()
    with inside(service):
        limited = partial(resource.setrlimit, resource.RLIMIT_CPU, (30, resource.RLIM_INFINITY))
        first = switch.run(["sleep", "60"], name="first", preexec_fn=limited)
    wait_until(lambda: "first" in switch.control("ps").stdout, lambda: "the first program")
    processes = switch.processes()
    assert members(service) == [first.pid]
    own = Path(service.parent, control_groups.directory_name(str(switch.run_dir)))
    # The process that answered `ps` may still be ending.
    wait_until(lambda: set(members(own)) == set(processes), lambda: f"{processes} alone, not {members(own)}")
    assert {os.readlink(f"/proc/{pid}/cwd") for pid in processes} == {str(switch.run_dir)}
    assert not {os.getsid(pid) for pid in processes} & {os.getsid(0), os.getsid(first.pid)}
    assert {resource.prlimit(pid, resource.RLIMIT_CPU)[0] for pid in processes} == {resource.RLIM_INFINITY}
    assert first.errors() == ""
    for pid in members(service):  # systemctl stop
        os.kill(pid, signal.SIGTERM)
    assert first.wait() == -signal.SIGTERM
    switch.check(["true"], name="second", status=0)
    assert switch.processes() == processes
    switch.control("down", "--force", status=0)
    wait_until(lambda: not own.exists(), lambda: "the end of the switch's group")


@pytest.mark.extended
@as_root
@only("root")
def test_an_earlier_switchs_cgroup_is_removed_by_the_next(new_switch: NewSwitch, service: Path) -> None:
    """The tracer of an adopted program stays in it."""
    switch = new_switch()
    own = Path(service.parent, control_groups.directory_name(str(switch.run_dir)))
    with inside(service):
        traced = switch.run(["sh", "-c", "echo started; exec sleep 60"], options=["--generator", "ptrace"])
        traced.wait_output("started")
        earlier = members(own)
        switch.cli("down", "--force")
        earlier += members(own)
        switch.up()
    for pid in set(earlier):  # each tries for a while to remove the group
        wait_until(lambda pid=pid: members(own) == [pid] or not program_processes.find(pid), lambda: str(members(own)))
    traced.terminate()
    wait_until(lambda: not members(own), lambda: "the tracer's end")
    switch.cli("down", "--force")
    wait_until(lambda: not own.exists(), lambda: "the end of the first switch's group")


@pytest.mark.extended
@as_root
@only("root")
def test_a_switch_does_not_end_with_the_session_that_it_was_started_in(new_switch: NewSwitch) -> None:
    switch = new_switch()
    with group(f"session-{os.getpid()}.scope") as session:
        with inside(session):
            switch.up()
        assert members(session) == []
        assert switch.processes()
    switch.control("down", status=0)


_SYSTEMD_RUN = """#!/bin/sh
echo "$@" >>{told}
{fails}while [ "$1" != -- ]; do shift; done
shift
exec "$@"
"""


@pytest.mark.extended
@as_root
@only("user-own")
@pytest.mark.parametrize("works", [True, False])
def test_a_users_switch_is_started_by_systemd_or_its_first_run_says_what_it_depends_on(
    new_switch: NewSwitch, service: Path, works: bool
) -> None:
    switch = new_switch()
    told, by = switch.work / "told", switch.work / "systemd-run"
    fails = "" if works else "echo 'Failed to connect to bus: No medium found' >&2; exit 1\n"
    by.write_text(_SYSTEMD_RUN.format(told=told, fails=fails))
    by.chmod(0o755)
    path = f"{switch.work}:{switch.environment()['PATH']}"
    with inside(service):
        first = switch.run(["true"], env={"PATH": path})
        assert first.wait(DEADLINE) == 0, first
    [asked] = told.read_text().splitlines()
    assert asked.startswith("--user --scope ")
    assert asked.endswith(f" up --run-dir {switch.run_dir}")
    if works:
        assert first.errors() == ""
    else:
        [line] = first.errors().splitlines()
        assert f"the switch was started within {service.name} and stops with it" in line
        assert "`appswitch up`" in line
    assert switch.check(["true"], env={"PATH": path}, status=0).stderr == "", "it is told once"
    switch.control("down", "--force", status=0)


@pytest.mark.extended
@only("user-own")
def test_the_first_run_warns_that_logout_removes_the_run_directory(new_switch: NewSwitch) -> None:
    switch = new_switch()
    env = {"XDG_RUNTIME_DIR": str(switch.base)}
    together = [switch.run(["true"], env=env) for _ in range(2)]
    assert [program.wait() for program in together] == [0, 0]
    [line] = "".join(program.errors() for program in together).splitlines()
    assert f"{switch.run_dir} is removed when you log out" in line
    assert "`loginctl enable-linger`" in line
    assert switch.check(["true"], env=env, status=0).stderr == ""


@as_root
@pytest.mark.security
def test_run_is_refused_in_a_unit_whose_address_filter_it_would_bypass(
    new_switch: NewSwitch, service: Path, public: Path
) -> None:
    (public / service.name).write_text("[Service]\nIPAddressDeny=any\n")
    switch = new_switch(env={"SYSTEMD_UNIT_PATH": str(public)})
    switch.up()
    with inside(service):
        [line] = switch.check(["true"], status=125).stderr.splitlines()
        assert switch.check(["true"], options=["--egress", "deny"], status=0).stderr == ""
    assert f"IPAddressDeny= of {service.name}" in line
    assert "--egress deny" in line
