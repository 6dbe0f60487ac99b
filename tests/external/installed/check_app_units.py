"""The units of `appswitch app export systemd` under a real systemd: `make check WHAT=packages`."""

import json
import shlex
import subprocess
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest

from external.installed import systems
from external.installed.systems import SOURCES, System
from support import modes
from support.hosts import Host
from support.program import wait_until

FILE = """
name = "shop"
[db]
run = "python3 part.py 5432"
[migrate]
once = "python3 part.py"
needs = ["db"]
[api]
run = "python3 part.py 8080"
needs = ["migrate", "db"]
instances = 2
health = "http:/healthy"
restart = "on-failure"
[web]
run = "python3 part.py 80"
needs = ["api"]
open = "8000:80"
"""
ENV = "SECRET='a b$'\n"
STARTS = ["start db", "start migrate", "start api", "start api", "start web"]
STOPS = ["stop web", "stop api", "stop api", "stop db"]
CURL = "curl -so /dev/null -w '%{http_code}' http://shop.localhost:8000/"
MASKS = ("timers.target", "getty.target", "systemd-binfmt.service", "systemd-sysctl.service", "nginx.service")
SYSTEMD = ["/lib/systemd/systemd", *(f"systemd.mask={name}" for name in (*MASKS, "postgresql.service"))]
#: By kind of units: who exports them, with which options, and whose the parts are.
KINDS = {"root": ("root", "", "root"), "as-user": ("root", "--user ann", "ann"), "user-units": ("ann", "", "ann")}


class App:
    """The application in a folder whose name needs every kind of quoting."""

    folder = '/srv/my "shöp" 100%n $HOME\'s \\x'

    def __init__(self, system: System, kind: str) -> None:
        self.system = system
        self.exporter, self.options, self.owner = KINDS[kind]
        self.systemctl = "systemctl" if self.exporter == "root" else "systemctl --user"
        files = {
            "app.toml": FILE,
            ".env": ENV,
            "part.py": (SOURCES / "part.py").read_text(),
            "healthy": "",
            "events": "",
        }
        for name, text in files.items():
            system.write(f"{self.folder}/{name}", text)
        system(f"chown -R {self.owner} {shlex.quote(self.folder)}")

    def __call__(self, script: str, status: int | None = 0, user: str | None = None) -> str:
        return self.system(self._in_folder(script, user), status)

    def until(self, script: str, wanted: str) -> None:
        self.system.until(self._in_folder(script, None), wanted)

    def _in_folder(self, script: str, user: str | None) -> str:
        script = f"set -e; cd {shlex.quote(self.folder)}; {script.replace('systemctl', self.systemctl)}"
        return f"su -l {user or self.exporter} -c {shlex.quote(script)}"

    def export(self, words: str = "") -> None:
        """Export, and run the commands that this advises."""
        advice = self(f"appswitch app export systemd {self.options} {words}").split("`")[-2]
        self(advice.replace(self.systemctl, "systemctl"))

    def events(self) -> list[str]:
        return self.system.path(f"{self.folder}/events").read_text().splitlines()

    def wait_for_log(self, label: str, text: str) -> None:
        self.system.until(f"journalctl -t {label} | grep -qF {shlex.quote(text)} && echo logged", "logged")

    def assert_no_process(self) -> None:
        assert self.system("grep -lsaE 'shop-.*[s]ervice|sleep.1234[5]' /proc/[0-9]*/{cgroup,cmdline}", None) == ""


def install(system: System) -> None:
    system("dpkg -i /mnt/*.deb; useradd -m -s /bin/bash ann; mkdir -p /var/lib/systemd/linger")
    system("touch /var/lib/systemd/linger/ann")


def boot(system: System) -> None:
    system("touch /boot-now")
    system.until("systemctl is-active multi-user.target user@1000", "active\nactive")


@pytest.fixture(params=systems.RELEASES)
def installed(request: pytest.FixtureRequest) -> Iterator[System]:
    """It has the package, and its systemd starts with `boot`."""
    init = ("bash", "-c", 'until [ -e /boot-now ]; do sleep 0.05; done; exec "$@"', "init", *SYSTEMD)
    with systems.running(systems.provisioned(request.param), *init) as system:
        install(system)
        yield system
        print(system("journalctl -n 80", None))  # pytest shows it after a failure


@pytest.fixture
def system(installed: System) -> System:
    boot(installed)
    return installed


@pytest.mark.parametrize("kind", KINDS)
def test_the_lifecycle_of_an_application(system: System, kind: str) -> None:
    app = App(system, kind)
    app("touch hold-db fail-migrate; rm healthy")
    app.export()
    app.wait_for_log("shop/migrate", "waiting for db to listen")
    app.until("cat events", "start db")

    # A step that fails holds up what needs it, until it is started again.
    app("rm hold-db")
    app.until("systemctl is-active shop-migrate", "failed")
    app.wait_for_log("shop/api", "waiting for migrate to finish")
    assert app.events() == STARTS[:2]
    app("rm fail-migrate; echo start db >events; systemctl start shop-migrate")
    app.wait_for_log("shop/web", "waiting for api to pass its health check")
    app.until("grep -c 'start api' events", "2")
    assert app.events() == STARTS[:4]
    app("touch healthy")
    system.until(CURL, "200")
    assert app.events() == STARTS

    if kind == "as-user":
        system("usermod -aG appswitch ann")  # the units did without
    rows = json.loads(app("appswitch app ps -o json", user=app.owner))
    assert sorted((row["part"], row["ports"]) for row in rows) == [
        *[("api", [8080])] * 2,
        ("db", [5432]),
        ("web", [80]),
    ]
    assert {system(f"stat -c %U /proc/{row['pid']}") for row in rows} == {app.owner}

    app("systemctl kill --kill-who=main -s KILL shop-api@2")
    app.until("systemctl show -P NRestarts shop-api@2; grep -c 'start api' events", "1\n3")
    assert system("journalctl -t shop/api | grep -c -e --pid", 1) == "0", "ExecStop= has complained"

    app(": >events; systemctl restart shop.target")
    app.until("cat events", "\n".join(STOPS + STARTS))
    system.until(CURL, "200")

    app(": >events; systemctl stop shop.target")
    assert app.events() == STOPS
    app.assert_no_process()
    assert app("systemctl list-units --no-legend 'shop*'") == ""


def test_a_second_export_removes_parts_and_instances(system: System) -> None:
    app = App(system, "root")
    app.export()
    system.until(CURL, "200")
    changed = FILE.replace("instances = 2", "").replace("migrate", "seed")
    system.write(f"{app.folder}/app.toml", changed)
    app.export()
    system.until(CURL, "200")
    assert app.events() == [*STARTS, *STOPS, "start db", "start seed", "start api", "start web"]
    running = system("systemctl list-units --plain --no-legend 'shop-*' | cut -d' ' -f1").split()
    assert sorted(running) == sorted(f"shop-{name}.service" for name in ("db", "seed", "seed.ready", "api", "web"))
    assert sorted(system("cd /etc/systemd/system; ls -d shop-*").split()) == sorted(running)


@pytest.mark.parametrize("kind", KINDS)
def test_boot_and_shutdown(installed: System, kind: str) -> None:
    app = App(installed, kind)
    app(f"appswitch app export systemd {app.options}")
    if app.exporter == "root":
        app("systemctl enable shop.target")
    else:  # as `enable` does, which needs the user's systemd
        app("cd ~/.config/systemd/user; mkdir default.target.wants; ln -s ../shop.target default.target.wants")
    boot(installed)
    installed.until(CURL, "200")
    with installed.path(f"{app.folder}/events").open() as events:
        assert events.read().splitlines() == STARTS
        installed("systemctl --no-block exit", None)
        wait_until(lambda: not installed.path("/etc").exists(), lambda: "the system's end")
        assert events.read().splitlines() == STOPS


def test_user_units_wait_for_the_systems_switch(installed: System) -> None:
    installed("usermod -aG appswitch ann")
    boot(installed)
    app = App(installed, "user-units")
    installed("systemctl start appswitch")
    app("appswitch app export systemd")
    installed("systemctl stop appswitch")
    app("systemctl daemon-reload; systemctl start shop.target")
    app.wait_for_log("shop/db", "waiting for the system's switch")
    installed("systemctl start appswitch")
    installed.until(CURL, "200")


def test_another_host_sees_that_a_step_has_finished(
    system: System, appswitch_command: Callable[[modes.Person], Path]
) -> None:
    app = App(system, "root")
    with closing(Host(1, modes.MODES[0], appswitch_command)) as other:
        other.namespace.ip(f"link add eth0 type veth peer name eth0 netns {system.pid}")
        for number, enter in enumerate([other.namespace.enter(), ["nsenter", "-n", "-t", str(system.pid)]], 1):
            script = f"addr add 10.77.0.{number}/24 dev eth0\nlink set eth0 up\n"
            subprocess.run([*enter, "ip", "-batch", "-"], input=script, text=True, check=True)
        other.up("--node-interface", "eth0")
        system.write("/etc/appswitch/appswitch.toml", f'join = "{other.token()}"\n')
        for name in ("app.toml", ".env", "part.py", "healthy"):
            (other.work / name).write_bytes(system.path(f"{app.folder}/{name}").read_bytes())

        app("touch fail-migrate")
        app.export("--only db migrate web")
        app.until("systemctl is-active shop-migrate", "failed")
        argv = [str(appswitch_command(modes.MYSELF)), "app", "up", "--only", "api"]
        up = other.start(argv, "app", modes.MYSELF)
        other.programs.append(up)
        up.wait_output(r"waiting for migrate to finish \(it does not run here\)\n")
        app.wait_for_log("shop/web", "waiting for api")
        app("rm fail-migrate; systemctl start shop-migrate")
        system.until(CURL, "200")
        assert (other.work / "events").read_text() == "start api\n" * 2
        assert up.terminate() == 0
