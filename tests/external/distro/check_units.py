"""The units of docs/guides/systemd.md work, and return after a reboot."""

import re
from collections.abc import Iterator

import pytest

from external.distro import guide
from external.distro.disk import SOURCES
from external.distro.machine import DEB_USER, PIPX_USER, Machine
from external.installed.systems import CHECKOUT

PAGE = "Hello"
SERVER = "#!/bin/sh\nexec busybox httpd -f -h /srv/shop\n"
FETCH = "appswitch run --wait-for web:80 -- curl -sS http://web/"
FETCH_SHOP = "curl -sS --retry 60 --retry-delay 2 --retry-all-errors -f http://shop.localhost:8000/ 2>/dev/null"
SYSTEM_UNITS = "appswitch web shop-db shop-web"
SWITCH_UNIT = "packaging/systemd/user/appswitch.service"
USER_UNIT = """
[Unit]
After=appswitch.service
[Service]
ExecStart={command} run --name web -- /usr/local/bin/server
[Install]
WantedBy=default.target
"""
ORDINARY_USERS = (DEB_USER, PIPX_USER)


@pytest.fixture(scope="module")
def site(booted: Machine) -> Iterator[None]:
    booted.write("/srv/shop/index.html", PAGE)
    booted.write("/srv/shop/app.toml", (SOURCES / "shop.toml").read_text())
    booted.write("/usr/local/bin/server", SERVER, mode=0o755)
    yield
    booted("rm -r /srv/shop /usr/local/bin/server")


@pytest.fixture(scope="module")
def system_units(booted: Machine, site: None) -> Iterator[None]:
    """Enable the guide's switch, service and application, as an administrator with sudo does."""
    [enable_switch] = guide.blocks("Start the switch at boot")
    [unit] = guide.blocks("Run a service of your own")
    export, printed, enable_application = guide.blocks("An application's units")
    try:
        booted(enable_switch, user=DEB_USER)
        booted.write("/etc/systemd/system/web.service", f"{unit}\n[Install]\nWantedBy=multi-user.target\n")
        booted("systemctl enable --now web")
        exported = booted(f"cd /srv/shop; {export}", user=DEB_USER)
        assert sorted(exported.splitlines()) == sorted(printed.splitlines())
        booted(enable_application, user=DEB_USER)
        yield
    finally:
        booted(f"systemctl stop shop.target {SYSTEM_UNITS}", None)
        booted("rm -f /etc/systemd/system/{,*.wants/}{shop*,web.service}; systemctl disable appswitch")


@pytest.fixture(scope="module")
def user_units(booted: Machine, site: None) -> Iterator[None]:
    """Give each ordinary user the guide's own switch, and a server under it."""
    enable_switch, write_unit = guide.blocks("Keep your own switch after you log out")
    try:
        booted.write(f"/tmp/clone/{SWITCH_UNIT}", (CHECKOUT / SWITCH_UNIT).read_text(), user=PIPX_USER)
        booted(f"cd /tmp/clone; {write_unit}; rm -r /tmp/clone", user=PIPX_USER)
        for user in ORDINARY_USERS:
            booted(enable_switch, user=user)
            unit = USER_UNIT.format(command=booted("command -v appswitch", user=user))
            booted.write(".config/systemd/user/web.service", unit, user=user)
            booted("systemctl --user enable --now web", user=user)
        yield
    finally:
        for user in ORDINARY_USERS:
            booted("systemctl --user stop web appswitch", None, user=user)
            booted("rm -rf .config/systemd; systemctl --user daemon-reload; loginctl disable-linger", user=user)


def test_the_service_and_the_application_serve(machine: Machine, system_units: None) -> None:
    assert machine(FETCH) == machine(FETCH_SHOP) == PAGE
    machine("curl http://localhost/", 7)


def test_programs_keep_running_through_the_commands_for_the_switch(machine: Machine, system_units: None) -> None:
    reload, restart, stop = re.findall(r"^\| `(.+?)`", guide.section("Start the switch at boot"), re.MULTILINE)
    main_pids = "systemctl show -P MainPID web shop-db shop-web"
    before = machine(main_pids)
    for command in (reload, restart, f"{stop}; systemctl start appswitch"):
        assert machine(f"{command}; {FETCH}") == PAGE
    assert machine(main_pids) == before


@pytest.mark.parametrize("user", ORDINARY_USERS)
def test_a_users_own_switch_outlives_the_login(machine: Machine, user_units: None, user: str) -> None:
    main_pids = "systemctl --user show -P MainPID appswitch web"
    before = machine(main_pids, user=user)
    machine.log_out(user)
    machine.until(f"loginctl show-user {user} -P State", "lingering")
    assert PAGE in machine(FETCH, user=user)
    assert machine(main_pids, user=user) == before
    assert machine("command -v appswitch", user=user) in machine(f"ps -o args= {before.split()[0]}")


def test_all_units_stop_cleanly_and_return_at_a_reboot(machine: Machine, system_units: None, user_units: None) -> None:
    cursor = machine("journalctl --lines 0 --quiet --show-cursor").removeprefix("-- cursor: ")
    machine.reboot()
    machine.until(f"pgrep --count --exact --uid {','.join(ORDINARY_USERS)} busybox", "2")  # before they log in
    assert machine(f"systemctl is-active {SYSTEM_UNITS} | uniq") == "active"
    assert machine(FETCH) == machine(FETCH_SHOP) == PAGE
    for user in ORDINARY_USERS:
        assert machine("systemctl --user is-active appswitch web | uniq", user=user) == "active"
        assert PAGE in machine(FETCH, user=user)
    journal = machine(f"journalctl --after-cursor '{cursor}' --identifier systemd --output cat")
    assert "Stopped web.service" in journal
    assert not re.findall(r".*(?:Failed with result|timed out|ordering cycle).*", journal)
