"""The machine's restrictions are really in force. Without them, the other checks would show nothing."""

import pytest

from external.distro.emulator import OUTSIDE_NAMES, OUTSIDE_PAGE
from external.distro.machine import DEB_USER, PIPX_USER, Machine


def test_it_is_debian_13_under_systemd(machine: Machine) -> None:
    assert machine(". /etc/os-release; echo $ID $VERSION_ID $(</proc/1/comm)") == "debian 13 systemd"


def test_the_outside_sites_answer_without_an_allow_list(machine: Machine) -> None:
    for name in OUTSIDE_NAMES:
        assert machine(f"curl -sS http://{name}/") == OUTSIDE_PAGE


def test_lockdown_refuses_even_root(machine: Machine) -> None:
    assert "[integrity]" in machine("cat /sys/kernel/security/lockdown")
    assert "Operation not permitted" in machine(": </dev/mem", 1)


def test_yama_lets_a_user_inspect_only_descendants(machine: Machine) -> None:
    with_child = "sleep infinity & trap 'kill $!' EXIT"
    machine(f"{with_child}; : </proc/$!/mem", user=DEB_USER)
    assert "Permission denied" in machine(f"{with_child}; head -c 0 /proc/$!/mem", 1, user=DEB_USER)


def test_apparmor_enforces_stock_profiles(machine: Machine) -> None:
    assert "/etc/fstab: Permission denied" in machine("aa-exec --profile named -- cat /etc/fstab", 1)


@pytest.mark.parametrize("start", ["", "systemd-run --user --quiet --pipe"], ids=["login", "user-unit"])
def test_user_namespaces_need_a_profile(machine: Machine, start: str) -> None:
    assert "Permission denied" in machine(f"{start} unshare --user true", 1, user=DEB_USER)
    machine(f"{start} busybox unshare --user true", user=DEB_USER)  # its stock profile allows them


@pytest.mark.parametrize(
    ("user", "command"), [(DEB_USER, "/usr/bin/appswitch"), (PIPX_USER, f"/home/{PIPX_USER}/.local/bin/appswitch")]
)
def test_each_user_has_a_real_login_and_the_intended_installation(machine: Machine, user: str, command: str) -> None:
    assert machine("loginctl show-session $XDG_SESSION_ID -P Name", user=user) == user
    assert machine("command -v appswitch", user=user) == command


def test_appswitch_needs_its_profile(machine: Machine) -> None:
    apparmor = 'sudo "$(command -v appswitch)" apparmor'
    machine(f"{apparmor} remove", user=PIPX_USER)
    try:
        assert "cannot create a user namespace" in machine("appswitch run -- true", 125, user=PIPX_USER)
    finally:
        machine(f"{apparmor} install; appswitch down || true", user=PIPX_USER)
