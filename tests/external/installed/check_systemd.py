"""The deb under a real systemd, which is process 1 of namespaces: `make check WHAT=packages`."""

import json
import shlex
import subprocess
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest

from external.installed import systems
from external.installed.systems import SOURCES, System, unnoticed
from support import modes
from support.hosts import Host

UNITS = "/run/systemd/system"
SETTINGS = "/etc/appswitch/appswitch.toml"
AFTER = "[Unit]\nWants=appswitch.service\nAfter=appswitch.service\n"
WEB = "appswitch run --name web -- python3 -m http.server 80"
CURL = "--wait-for web:80 -- curl -so /dev/null -w '%{http_code}' http://web/"
KERNEL_CURL = "appswitch run --generator kernel -- curl -so /dev/null -w '%{http_code}' http://web/"


@pytest.fixture(scope="module", params=systems.RELEASES)
def booted(request: pytest.FixtureRequest) -> Iterator[System]:
    with systems.running(systems.provisioned(request.param), *systems.SYSTEMD) as system:
        system.until("systemctl is-active basic.target", "active")
        system.write("/etc/systemd/logind.conf", "[Login]\nUserStopDelaySec=0\n")
        system("dpkg -i /mnt/*.deb; systemctl start dbus systemd-logind systemd-user-sessions")
        assert system("systemctl is-active appswitch || systemctl is-enabled appswitch", 1) == "inactive\ndisabled"
        yield system


@pytest.fixture
def system(booted: System) -> Iterator[System]:
    yield booted
    print(booted("journalctl -n 50; tail /run/appswitch/switch.log", None))  # pytest shows it after a failure
    booted("systemctl stop 'test-*' nginx 'postgresql*' appswitch 'user-*.slice'; systemctl reset-failed")
    booted(f": >{SETTINGS}; appswitch down --force", None)


def start(system: System, name: str, text: str) -> None:
    system.write(f"{UNITS}/test-{name}", text)
    system(f"systemctl daemon-reload; systemctl start test-{name}")


def pids(system: System) -> dict[str, int]:
    return {row["role"]: row["pid"] for row in json.loads(system("appswitch status -o json"))["processes"]}


def session(system: System, user: str, script: str, status: int = 0) -> str:
    """Log in, run the script, log out."""
    return system(f"su -l {user} -c {shlex.quote(script)}", status)


def test_programs_notice_no_restart(system: System) -> None:
    assert system("systemd-analyze verify --man=no appswitch.service") == ""
    start(system, "web.service", f"{AFTER}[Service]\nExecStart={WEB}")
    assert "docker.service" in system("systemctl show -P Before appswitch")
    with unnoticed(system):
        for verb in ("restart", "reload"):
            before = pids(system)
            system(f"systemctl {verb} appswitch")
            assert pids(system)["supervisor"] != before["supervisor"]
        system(f"kill -9 {pids(system)['keeper']} $(systemctl show -P MainPID appswitch)")
        system.until("systemctl show -P NRestarts appswitch; systemctl is-active appswitch", "1\nactive")
        system.until("journalctl -u appswitch -p err | grep -c 'the keeper .* restarting it'", "1")
        system("dpkg -i /mnt/*.deb; systemctl is-active appswitch")
    system("systemctl stop appswitch; test ! -e /run/appswitch")
    assert system("systemctl show -P Result appswitch") == "success"


def test_programs_survive_a_stop_of_the_unit(system: System) -> None:
    start(system, "web.service", f"{AFTER}[Service]\nExecStart={WEB}")
    assert system(f"appswitch run {CURL}") == "200"
    assert system("systemctl stop appswitch; systemctl show -P Result appswitch") == "success"
    assert system(f"systemctl start appswitch; appswitch run {CURL}") == "200"
    system("systemctl stop appswitch; test -d /run/appswitch.standby; systemctl stop test-web")
    system.until("test -e /run/appswitch.standby || echo removed", "removed")


def test_a_program_of_the_kernel_generator_stays_in_its_unit(system: System) -> None:
    command = WEB.replace("run", "run --generator kernel --user www-data", 1)
    start(system, "web.service", f"{AFTER}[Service]\nExecStart={command}")
    assert (system(f"appswitch run {CURL}"), system(KERNEL_CURL)) == ("200", "200")
    assert "/test-web.service/" in system("cat /proc/$(systemctl show -P MainPID test-web)/cgroup")
    with unnoticed(system):
        system("systemctl daemon-reload; systemctl restart appswitch; systemctl reload appswitch")
    system("systemctl restart test-web")
    system.until(KERNEL_CURL, "200")
    system("systemctl stop test-web")
    system.until("appswitch ps -o json; find /sys/fs/cgroup -name 'test-web*'", "[]")


def test_a_secure_cluster(system: System, appswitch_command: Callable[[modes.Person], Path]) -> None:
    with closing(Host(1, modes.MODES[0], appswitch_command)) as admin:
        admin.namespace.ip(f"link add eth0 type veth peer name eth0 netns {system.pid}")
        for number, enter in enumerate([admin.namespace.enter(), ["nsenter", "-n", "-t", str(system.pid)]], 1):
            script = f"addr add 10.77.0.{number}/24 dev eth0\nlink set eth0 up\n"
            subprocess.run([*enter, "ip", "-batch", "-"], input=script, text=True, check=True)
        admin.up("--node-interface", "eth0", "--secure")
        admin.run(["python3", "-m", "http.server", "80"], name="web")
        system.write(SETTINGS, f'join = "{admin.cli("token", "--uses", "1").strip()}"\n')
        system(f"chmod 600 {SETTINGS}; systemctl start appswitch")
        with unnoticed(system):
            system("systemctl restart appswitch; systemctl reload appswitch; dpkg -i /mnt/*.deb")
            system("systemctl restart nftables")  # its default configuration flushes all tables
            system.until("nft list tables | grep -c appswitch", "1")
        system("systemctl stop appswitch nftables")
        assert system("ip -o link | grep appswitch; ip route | grep 247; nft list tables", None) == ""
        system("systemctl start appswitch")  # the token is used up, and not needed
        assert system(f"appswitch run {CURL}") == "200"
        system("appswitch leave")


@pytest.mark.parametrize("user", ["root", "www-data"])
def test_run_is_refused_where_it_would_bypass_restrictions(system: System, user: str) -> None:
    system("systemctl start appswitch; systemctl set-property --runtime test.slice IPAddressDeny=10.0.0.0/8")

    def run(setting: str, options: str = "") -> str:
        unit = f"systemd-run -qP --wait -p User={user} -p SupplementaryGroups=appswitch -p {setting}"
        return system(f"{unit} appswitch run --switch system {options} -- true 2>&1 | cat")

    for setting in ("IPAddressDeny=any", "RestrictNetworkInterfaces=lo"):
        assert f"bypass {setting.partition('=')[0]}= of run-" in run(setting)
    assert "needs the switch's network namespace" in run("PrivateNetwork=yes")
    assert "IPAddressDeny= of test.slice" in run("Slice=test.slice")
    assert run("IPAddressDeny=any", "--egress deny") == run("IPAccounting=yes") == ""


def test_a_restart_applies_settings_unless_programs_run(system: System) -> None:
    start(system, "web.service", f"{AFTER}[Service]\nExecStart={WEB}")
    restart = "systemctl restart appswitch; stat -c %a /run/appswitch/control.sock"
    with unnoticed(system):
        assert system(f"echo 'socket-mode = 0o666' >{SETTINGS}; {restart}") == "660"
        assert "keeps its old settings" in system("systemctl status -n 0 appswitch")
    system.until("systemctl stop test-web; appswitch ps -o json", "[]")
    assert system(restart) == "666"
    system("appswitch down")
    system.until("systemctl is-active appswitch", "inactive")


def test_the_units_settings_replace_those_of_an_unused_switch(system: System) -> None:
    system(f"appswitch up; echo 'socket-mode = 0o666' >{SETTINGS}; systemctl start appswitch")
    assert system("stat -c %a /run/appswitch/control.sock") == "666"


def test_a_service_is_drained_when_it_stops(system: System) -> None:
    start(
        system, "web.service", f"{AFTER}[Service]\nExecStart={WEB}\nExecStop=appswitch stop --drain 5m --pid $MAINPID"
    )
    hold = "exec 3<>/dev/tcp/web/80; touch /run/held; exec sleep infinity"
    start(system, "client.service", f"[Service]\nExecStart=appswitch run --wait-for web:80 -- bash -c '{hold}'")
    system.until("ls /run/held", "/run/held")
    system("systemctl stop --no-block test-web")
    system.until("appswitch services | grep -cE 'stopping|drain'; systemctl is-active test-web", "1\ndeactivating")
    system.until("systemctl stop test-client; systemctl is-active test-web", "inactive")


def test_a_killed_switch_is_restarted(system: System) -> None:
    system("systemctl start appswitch")
    every = " ".join(map(str, pids(system).values()))
    system(f"kill -STOP {every}; kill -KILL {every}")
    system.until("systemctl show -P NRestarts appswitch; systemctl is-active appswitch", "1\nactive")
    system("appswitch status")


def test_notify_watchdog_and_socket_activation_of_a_users_program(system: System) -> None:
    system.write("/activated.py", (SOURCES / "activated.py").read_text())
    service = "Type=notify\nWatchdogSec=60\nUser=www-data\nSupplementaryGroups=appswitch\nProtectSystem=strict\n"
    service += "ExecStart=appswitch run --switch system --name app -- python3 /activated.py"
    system.write(f"{UNITS}/test-app.service", f"{AFTER}[Service]\n{service}")
    start(system, "app.socket", "[Socket]\nListenStream=127.0.0.1:8081")
    assert system("timeout 90 cat </dev/tcp/127.0.0.1/8081") == "8081"
    assert system("appswitch run -- bash -c 'cat </dev/tcp/app/81'") == "81"
    system.until("systemctl is-active test-app", "active")
    last = "systemctl show -P WatchdogTimestampMonotonic test-app"
    system.until(f"echo $(($({last}) > {system(last)}))", "1")


def drop_in(system: System, example: str, unit: str) -> None:
    system(f"install -Dm 644 /usr/share/doc/appswitch/examples/{example}.conf {UNITS}/{unit}.service.d/appswitch.conf")
    system(f"systemctl daemon-reload; systemctl start {example}")


def test_the_drop_in_for_nginx_which_forks(system: System) -> None:
    drop_in(system, "nginx", "nginx")
    assert system("systemctl show -P Type nginx") == "forking"
    for verb in ("start", "reload", "restart"):
        assert system(f"systemctl {verb} nginx; appswitch run {CURL}") == "200"
    system("curl http://127.0.0.1/", 7)


def test_the_drop_in_for_postgresql(system: System) -> None:
    system("pg_conftool set listen_addresses '*'; cd /etc/postgresql/*/main; echo host all all all trust >>pg_hba.conf")
    drop_in(system, "postgresql", "postgresql@")
    assert system("appswitch run --wait-for db -- psql -h db -U postgres -Atc 'select 6 * 7'") == "42"
    assert system("cd /; runuser -u postgres -- psql -Atc 'select 1'") == "1", "its Unix socket stays"


def test_the_switch_of_a_first_run_outlives_that_service_and_the_unit_takes_it_over(system: System) -> None:
    start(system, "first.service", "[Service]\nExecStart=appswitch run --name first -- sleep infinity")
    system.until("appswitch ps | grep -c first", "1")
    start(system, "web.service", f"[Service]\nExecStart={WEB}")
    with unnoticed(system):
        system("systemctl stop test-first; systemctl start appswitch")
    system("systemctl stop appswitch; test ! -e /run/appswitch")


def test_a_program_of_a_login_keeps_its_network_and_gets_no_warning(system: System) -> None:
    system("useradd -m joe")
    assert session(system, "joe", f"appswitch run true; nohup {WEB} >/dev/null 2>&1 &") == ""
    system.until("loginctl show-user joe -p State --value", "closing")
    assert session(system, "joe", f"appswitch run {CURL}") == "200"


def test_the_first_run_warns_about_logout_and_its_advice_works(system: System) -> None:
    """A desktop's terminal runs in a scope of the user's manager, which does not keep the session open."""
    system("useradd -m -u 2000 ann")
    [line] = session(system, "ann", "systemd-run --user --scope --quiet appswitch run true").splitlines()
    assert "`loginctl enable-linger`" in line
    system.until("test -e /run/user/2000 || echo removed", "removed")
    system("loginctl enable-linger ann")
    assert session(system, "ann", f"appswitch run true; nohup {WEB} >/dev/null 2>&1 &") == ""
    system.until("loginctl show-user ann -p State --value | grep -cE 'closing|lingering'", "1")
    assert session(system, "ann", f"appswitch run {CURL}") == "200"


def test_the_user_unit(system: System) -> None:
    system("useradd -m bob; loginctl enable-linger bob")
    session(system, "bob", f"systemctl --user enable --now appswitch && systemd-run --user {WEB}")
    assert session(system, "bob", f"appswitch run {CURL}") == "200"
    assert session(system, "bob", f"systemctl --user restart appswitch && appswitch run {CURL}") == "200"
    assert "no switch is up" in session(system, "bob", "systemctl --user stop appswitch; appswitch status", 1)


def test_a_user_who_is_admitted_later_moves(system: System) -> None:
    system("useradd -m eve; loginctl enable-linger eve")
    start(system, "web.service", f"{AFTER}[Service]\nExecStart={WEB}")
    assert "add you to the group appswitch" in session(system, "eve", "appswitch run true")
    system("usermod -aG appswitch eve")
    assert "--switch system" in session(system, "eve", "appswitch resolve web", 1)
    assert session(system, "eve", f"appswitch run --switch system {CURL}") == "200"
