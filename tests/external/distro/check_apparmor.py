"""With AppSwitch's AppArmor profile loaded, programs that have profiles of their own can still be signalled."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from external.distro.machine import DEB_USER, PIPX_USER, USERS, Machine

SOURCES = Path(__file__).with_name("src") / "apparmor"
FOLDER = "/opt/apparmor-checks"
PARSER = "apparmor_parser --skip-cache"
PIPX_PYTHON = "$(pipx environment --value PIPX_LOCAL_VENVS)/appswitch/bin/python"
PYTEST = f"-m pytest -q -p no:cacheprovider {FOLDER}/uses_fixture.py"
LABEL = "cat /proc/self/attr/current"
UNBOUND = 'server:\n interface: 0.0.0.0\n port: 5353\n pidfile: ""\n module-config: iterator\n'
both_users = pytest.mark.parametrize("user", ["root", PIPX_USER])


@pytest.fixture(scope="module", autouse=True)
def confined_programs(booted: Machine) -> Iterator[None]:
    for name in ("profiles", "leave-confined.sh", "uses_fixture.py"):
        booted.write(f"{FOLDER}/{name}", (SOURCES / name).read_text())
    booted("cp /bin/sleep /usr/local/bin/confined-sleep; cp /bin/sleep /usr/local/bin/deaf-sleep")
    booted(f"{PARSER} --replace {FOLDER}/profiles")
    for user in USERS:
        booted("appswitch up --workers 1", user=user)
    yield
    for user in reversed(USERS):
        booted("appswitch down --force; rm -rf confined", user=user)
    booted(f"{PARSER} --remove {FOLDER}/profiles; rm -r {FOLDER} /usr/local/bin/*-sleep")


@pytest.fixture
def deaf_programs(machine: Machine) -> Iterator[None]:
    """End the programs that accept no signal afterwards, which is possible only without their profile."""
    yield
    machine(f"{PARSER} --remove {FOLDER}/profiles; kill $(pidof deaf-sleep); {PARSER} --replace {FOLDER}/profiles")


@pytest.fixture
def docker(machine: Machine) -> Iterator[None]:
    """Run Docker with AppSwitch's runtime and an image named `box`."""
    machine("appswitch container install docker; systemctl start docker")
    machine("tar -C /usr/bin -c busybox | docker import - box")
    yield
    machine("docker rm --force box; docker rmi box; systemctl stop docker.socket docker containerd")
    machine("appswitch container uninstall docker")


def await_profile(machine: Machine, program: str, profile: str = "") -> None:
    machine.until(f"cat /proc/$(pidof {program})/attr/current", f"{profile or program} (enforce)")


def start(machine: Machine, program: str, arguments: str, user: str) -> None:
    machine(f"appswitch run --name {program} -- {program} {arguments} &>/dev/null &", user=user)
    await_profile(machine, program)


def start_app(machine: Machine, program: str, user: str) -> None:
    machine.write("confined/app.toml", f'[job]\nrun = "{program} 9999"\nready = "start"\n', user=user)
    machine("cd confined; appswitch app up -d", user=user)
    await_profile(machine, program)


def test_stop_ends_unbound(machine: Machine) -> None:
    machine.write("/etc/unbound/check.conf", UNBOUND)
    start(machine, "unbound", "-d -c /etc/unbound/check.conf", "root")
    machine("appswitch wait unbound:5353; rm /etc/unbound/check.conf; appswitch stop unbound; ! pidof unbound")


@pytest.mark.usefixtures("docker")
def test_stop_ends_a_container(machine: Machine) -> None:
    machine("docker run -d --init --runtime appswitch --name box box /busybox sleep 9999")
    await_profile(machine, "busybox", "docker-default")
    machine("appswitch stop box")
    assert machine("docker wait box") == "143"


def test_stop_ends_a_users_program(machine: Machine) -> None:
    start(machine, "confined-sleep", "9999", PIPX_USER)
    machine("appswitch stop confined-sleep; ! pidof confined-sleep", user=PIPX_USER)


@both_users
def test_an_application_restarts_and_stops(machine: Machine, user: str) -> None:
    start_app(machine, "confined-sleep", user)
    said = machine("cd confined; appswitch app restart", user=user)
    await_profile(machine, "confined-sleep")
    # The runner still needs the profile. The imitation would not notice its loss, since it leaves "unconfined" free.
    assert machine("cat /proc/$(pgrep -x appswitch-app)/attr/current").startswith("appswitch")
    said += machine("cd confined; appswitch app down; ! pidof confined-sleep", user=user)
    assert "denied" not in said


@pytest.mark.parametrize("without", ["", "launcher"])
@pytest.mark.parametrize(
    ("user", "options"), [("root", ""), ("root", "--user nobody"), (PIPX_USER, ""), (PIPX_USER, "--sandbox")]
)
def test_a_program_signals_its_confined_child(machine: Machine, user: str, options: str, without: str) -> None:
    run = f"APPSWITCH_WITHOUT={without} appswitch run {options}"
    machine(f"mkdir -p confined; cd confined; {run} -- timeout --preserve-status 1 confined-sleep 9", 143, user=user)


@pytest.mark.parametrize("options", ["--sandbox --leftovers stop", "--profile confined"])
@pytest.mark.parametrize("user", [DEB_USER, PIPX_USER])
def test_a_sandbox_ends_its_confined_leftovers(machine: Machine, user: str, options: str) -> None:
    """The first starts by the launcher, and the second by Python. Both must leave AppSwitch's profile."""
    profile = ".config/appswitch/profiles/confined.toml"
    machine.write(profile, "sandbox = true\n", user=user)
    try:
        run = f"appswitch run {options} -- bash {FOLDER}/leave-confined.sh confined-sleep"
        assert machine(f"mkdir -p confined; cd confined; {run}", user=user) == "unconfined"
        machine("! pidof confined-sleep")
    finally:
        machine(f"rm {profile}; kill $(pidof confined-sleep)", None, user=user)


@pytest.mark.parametrize("without", ["", "launcher"])
def test_a_program_keeps_a_profile_that_is_not_ours(machine: Machine, without: str) -> None:
    run = f"cp /usr/bin/appswitch {FOLDER}; APPSWITCH_WITHOUT={without} aa-exec -p no-userns -- {FOLDER}/appswitch run"
    assert machine(f"{run} -- {LABEL}") == "no-userns (enforce)"


@pytest.mark.usefixtures("deaf_programs")
def test_a_denied_signal_is_reported(machine: Machine) -> None:
    start_app(machine, "deaf-sleep", "root")
    pid = machine("pidof deaf-sleep")
    denial = f"process {pid} was denied by AppArmor: add `signal (receive) peer=unconfined,` to its profile deaf-sleep"
    assert f"has not exited: SIGTERM to {denial}" in machine("appswitch stop confined --drain 0 --timeout 4s", 1)
    assert f"SIGKILL to {denial}" in machine("cd confined; appswitch app down --timeout 1s", 1)
    machine(f"{PIPX_PYTHON} {PYTEST} -k deaf", user=PIPX_USER)


@pytest.mark.usefixtures("deaf_programs")
def test_a_sandbox_ends_a_leftover_that_refuses_signals(machine: Machine) -> None:
    run = f"appswitch run --sandbox --leftovers stop -- bash {FOLDER}/leave-confined.sh deaf-sleep"
    machine(f"mkdir -p confined; cd confined; {run}; ! pidof deaf-sleep", user=DEB_USER)


@pytest.mark.parametrize("options", ["", "--appswitch"])
def test_pytest_gets_its_commands_profile_but_python_does_not(machine: Machine, options: str) -> None:
    machine(f"{PIPX_PYTHON} {PYTEST} -k confined {options}; ! pidof confined-sleep", user=PIPX_USER)
    unshare = "import os; os.unshare(os.CLONE_NEWUSER)"
    assert "PermissionError" in machine(f"{PIPX_PYTHON} -c '{unshare}'", 1, user=PIPX_USER)


def test_the_recipe_for_a_ci_runner(machine: Machine) -> None:
    """pip installs the wheel outside a virtual environment, where it hides the deb's command."""
    environment = "export PYTHONUSERBASE=~/runner PATH=~/runner/bin:$PATH"
    pip = "/opt/python/bin/python3 -m pip install --user --no-index --find-links /opt/packages --no-compile"
    tests = f"{environment}; /opt/python/bin/python3 {PYTEST} -k confined --appswitch"
    apparmor = f'{environment}; sudo "$(command -v appswitch)" apparmor'
    try:
        machine(f"{environment}; {pip} /opt/packages/appswitch-*.whl pytest", user=DEB_USER)
        assert "cannot create a user namespace" in machine(tests, None, user=DEB_USER)
        machine(f"{apparmor} install; {tests}; {apparmor} remove", user=DEB_USER)
    finally:
        machine("rm -rf runner", user=DEB_USER)
