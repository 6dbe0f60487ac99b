"""`appswitch app export systemd` and `app exec`. check_app_units.py runs the units under systemd."""

import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from appswitch.app import systemd
from appswitch.app.file import loader
from support.command import installed_command
from support.modes import Person
from support.needs import need
from support.program import Program
from support.switch import Switch

FILE = """
name = "shop"
[db]
run = "redis-server"
[migrate]
once = "migrate"
needs = ["db"]
[api]
run = "api"
needs = ["migrate"]
instances = 2
restart = "always"
health = "cmd:true"
[web]
run = "web"
needs = ["api"]
"""
SERVICES = ["api.ready@", "api@", "db", "migrate.ready", "migrate", "web"]
SITE = systemd.UnitSettings(["/bin/appswitch"], ["--switch", "system"], "/bin", is_system=True, wants_switch=True)
Export = Callable[..., tuple[int, str]]


def write(folder: Path, text: str = FILE) -> Path:
    folder.mkdir(exist_ok=True)
    (folder / "app.toml").write_text(text)
    (folder / ".env").write_text("PASSWORD=swordfish\n")
    return folder / "app.toml"


def units(file: Path, site: systemd.UnitSettings = SITE) -> dict[str, list[str]]:
    plan = loader.load(file, "shop", {})
    return {name: text.splitlines() for name, text in systemd.units(plan, plan.select([]), site).items()}


def contents(folder: Path) -> dict[str, str]:
    return {path.name: path.read_text() for path in folder.iterdir()}


@pytest.fixture
def export(tmp_path: Path) -> Export:
    """Exports into tmp_path/units. Returns the exit code and the messages."""

    def run(file: Path, *words: str) -> tuple[int, str]:
        places = ["--file", str(file), "--to", str(tmp_path / "units"), "--run-dir", str(tmp_path / "run")]
        command = [installed_command(), "app", "export", "systemd", *places, *words]
        done = subprocess.run(command, capture_output=True, text=True)
        return done.returncode, done.stderr

    return run


def test_units_start_and_stop_in_order(tmp_path: Path) -> None:
    found = units(write(tmp_path))
    assert sorted(found) == [*(f"shop-{name}.service" for name in SERVICES), "shop.target"]
    assert {f"Wants=shop-{name}.service" for name in ("db", "migrate", "api@1", "api@2", "web")} <= {
        *found.pop("shop.target")
    }
    for lines in found.values():
        assert {"PartOf=shop.target", "After=shop.target", "After=appswitch.service", "User=root"} <= {*lines}
    assert {f"After=shop-{name}.service" for name in ("db", "migrate", "api@1", "api@2")} <= {
        *found["shop-web.service"]
    }
    assert {"Type=oneshot", "RemainAfterExit=yes", "Restart=no"} <= {*found["shop-migrate.service"]}
    command = f"/bin/appswitch app exec api --switch system --file {tmp_path}/app.toml --as shop --instance %i"
    assert {f"ExecStart={command}", "Restart=always", "StartLimitIntervalSec=0"} <= {*found["shop-api@.service"]}
    assert "swordfish" not in str(found)


def test_a_marker_starts_and_stops_with_its_part(tmp_path: Path) -> None:
    found = units(write(tmp_path))
    assert "Wants=shop-migrate.ready.service" in found["shop-migrate.service"]
    assert {"BindsTo=shop-migrate.service", "After=shop-migrate.service"} <= {*found["shop-migrate.ready.service"]}
    assert "Wants=shop-api.ready@%i.service" in found["shop-api@.service"]
    assert "BindsTo=shop-api@%i.service" in found["shop-api.ready@.service"]


def test_system_and_user_units_run_as_the_right_user(tmp_path: Path) -> None:
    file = write(tmp_path)
    assert {"User=ann", "SupplementaryGroups=appswitch"} <= {
        *units(file, SITE._replace(user="ann", group="appswitch"))["shop-db.service"]
    }
    own = units(file, SITE._replace(is_system=False, wants_switch=False))
    assert "WantedBy=default.target" in own["shop.target"]
    assert not any("User=" in line or "appswitch.service" in line for line in own["shop-db.service"])


@pytest.mark.parametrize(
    ("folder", "quoted"),
    [("a b 5%n $HOME", "'{}/a b 5%%n $$HOME/app.toml'"), ("ö'\"\\\n", r'''"{}/\xc3\xb6'\x22\x5c\x0a/app.toml"''')],
)
def test_paths_are_quoted(tmp_path: Path, folder: str, quoted: str) -> None:
    lines = units(write(tmp_path / folder))["shop-db.service"]
    assert any(line.endswith(f" --file {quoted.format(tmp_path)} --as shop") for line in lines)
    assert systemd.exported_from("\n".join(lines), "shop") == str(tmp_path / folder / "app.toml")


def test_a_second_export_removes_only_its_own_units(tmp_path: Path, export: Export) -> None:
    file = write(tmp_path / "shop")
    assert export(file)[0] == export(file, "--as", "shop-2", "db")[0] == 0
    (tmp_path / "units/shop-backup.service").write_text("[Service]\n")
    code, messages = export(file, "--only", "web")
    assert code == 0
    assert "stop shop.target; " in messages
    found = contents(tmp_path / "units")
    assert {*found} == {"shop-web.service", "shop.target", "shop-backup.service", "shop-2-db.service", "shop-2.target"}
    assert "shop-api" not in found["shop-web.service"] + found["shop.target"]


def test_a_foreign_unit_is_not_overwritten(tmp_path: Path, export: Export) -> None:
    (tmp_path / "units").mkdir()
    (tmp_path / "units/shop-web.service").write_text("[Service]\n")
    code, messages = export(write(tmp_path / "shop"))
    assert (code, contents(tmp_path / "units")) == (1, {"shop-web.service": "[Service]\n"})
    assert "shop-web.service exists, and is not this application's" in messages


def test_a_name_stays_with_its_folder_while_that_exists(tmp_path: Path, export: Export) -> None:
    old, new = write(tmp_path / "old"), write(tmp_path / "new")
    assert export(old)[0] == 0
    before = contents(tmp_path / "units")
    code, messages = export(new)
    assert (code, contents(tmp_path / "units")) == (1, before)
    assert f"was exported from {old}" in messages
    old.unlink()
    assert export(new)[0] == 0


@pytest.mark.slow
def test_a_unit_of_the_system_is_not_hidden(tmp_path: Path, export: Export) -> None:
    need("systemd-analyze")
    code, messages = export(write(tmp_path / "shop"), "--as", "printer", "--user", "daemon")
    assert code == 1
    assert "printer.target exists" in messages
    assert not (tmp_path / "units").exists()


@pytest.mark.slow
def test_systemd_accepts_the_units(tmp_path: Path, export: Export) -> None:
    assert export(write(tmp_path / "a b 5%n $HOME ö'"), "--user", "daemon")[0] == 0
    command = [need("systemd-analyze"), "verify", "--man=no", *sorted((tmp_path / "units").iterdir())]
    done = subprocess.run(command, capture_output=True, text=True)
    assert (done.returncode, [line for line in done.stderr.splitlines() if "shop" in line]) == (0, [])


def test_exec_waits_for_a_listener_and_for_a_steps_marker(
    switch: Switch, appswitch_command: Callable[[Person], Path], python: str
) -> None:
    server = "import socket; input(); listener = socket.create_server(('', 5432)); input()"
    client = "import socket; socket.create_connection(('localhost', 5432)); print('connected')"
    text = f"""
        name = "shop"
        db.run = {[python, "-c", server]}
        migrate.once = "true"
        api = {{ run = {[python, "-c", client]}, needs = ["db", "migrate"] }}
    """
    write(switch.work, text)
    owner = switch.mode.program_owner

    def execute(*words: str) -> Program:
        argv = [str(appswitch_command(owner)), "app", "exec", *words]
        switch.programs.append(switch.start(argv, words[0], owner, stdin=subprocess.PIPE))
        return switch.programs[-1]

    db, api = execute("db"), execute("api")
    api.wait_output("waiting for db to listen, migrate to finish\n")
    db.stdin.write(b"\n")
    db.stdin.flush()
    api.wait_output("waiting for migrate to finish\n")
    assert api.returncode is None
    argv = [str(appswitch_command(owner)), "app", "run", "true"]
    assert (inside := switch.start(argv, "run", owner)).wait() == 0
    assert inside.errors() == ""  # it has started no part, and repeated no step
    execute("migrate", "--marker")
    assert (api.wait(), api.output()) == (0, "connected\n")
