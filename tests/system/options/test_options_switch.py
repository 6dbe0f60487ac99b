"""Settings of a switch, and options of `run`, `down`, `config` and `doctor`, have their effect."""

import os
import stat

import pytest

from appswitch.control.paths import RunDir
from appswitch.switch.settings.spec import SETTINGS
from support.modes import MODES, ORDINARY
from system.forward.machine import listen

pytestmark = pytest.mark.slow

#: A value for each setting, or None for one that takes no value.
VALUES = {
    "--node-interface": "eth0",
    "--secure": None,
    "--unencrypted": None,
    "--node-name": "one",
    "--advertise": "192.0.2.1",
    "--port-range": "40000-40100",
    "--gossip-port": "7000",
    "--timings": "wan",
    "--failover-grace": "off",
    "--tunnel-range": "10.200.0.0/16",
    "--tunnel-mtu": "1200",
    "--tunnel-ports": "all",
    "--socket-group": "7",
    "--socket-mode": "0666",
    "--per-user": "3",
    "--share": "db-*",
    "--range": "10.9.0.0/16",
    "--outside-address": "10.9.1.1",
    "--resolver": "127.0.0.9",
    "--dns-forward": "allowed",
    "--egress": "deny",
    "--egress-proxy": "me@proxy.test:3128",
    "--egress-proxy-password-file": "password",
    "--egress-gateway": None,
    "--gateway": "eth0",
    "--gateway-allow": "7",
    "--gateway-connections": "3",
    "--proxy-protocol": "192.0.2.0/24",
    "--serf": "A" * 22 + "==",
    "--serf-port": "7100",
    "--serf-join": "192.0.2.2",
    "--metrics": "9742",
    "--log-level": "debug",
    "--workers": "9",
    "--transport": "tcp",
}


def test_config_show_takes_each_setting_as_an_option(hosts):
    def from_flags(*words):
        return {row["name"] for row in host.cli("config", "show", *words, "-o", "json") if "flag" in row["from"]}

    [host] = hosts(1)
    (host.work / "password").touch(0o600)
    (host.work / "password").write_text("secret")
    shown = from_flags(*(name if value is None else f"{name}={value}" for name, value in VALUES.items()))
    host.up("--node-interface", "eth0", "--workers", "1")
    assert shown | from_flags("--join", host.token()) == {setting.key for setting in SETTINGS.values()}
    (file := host.work / "settings.toml").write_text("per-user = 5\n")
    rows = host.cli("config", "show", "--config", str(file), "-o", "json")
    assert {"name": "per-user", "value": "5", "from": f"file {file}"} in rows


def test_doctor_checks_the_given_file(own_host):
    (file := own_host.base / "typo.toml").write_text("per-usr = 5\n")
    assert "per-usr" in own_host.control("doctor", "--config", str(file), status=1).stdout


def test_keep_settings_ignores_the_environment_and_reset_drops_a_saved_setting(hosts):
    [host] = hosts(1)
    host.up("--node-interface", "eth0", "--workers", "1", "--per-user", "5", "--egress", "deny")
    other = {"APPSWITCH_PER_USER": "7"}
    assert "--per-user 7" in host.control("up", env=other, status=1).stderr
    host.up("--keep-settings", env=other)
    before = host.ask("settings")["values"]
    assert before["per-user"] == ["5"]
    host.cli("down")
    host.up("--reset", "egress")
    assert host.ask("settings")["values"] == before | {"egress": ["allow"]}


@pytest.mark.security
def test_socket_group_admits_users_and_share_lets_them_join_a_name(hosts, actor_on):
    [host] = hosts(1, mode=MODES[0])
    host.up("--workers", "1", "--socket-group", str(ORDINARY.gid), "--share", "db-*")
    status = os.stat(host.run_dir / "control.sock")
    assert (status.st_gid, stat.S_IMODE(status.st_mode)) == (ORDINARY.gid, 0o660)
    for name, code in (("db-1", 0), ("web", 125)):
        actor_on(host, name)("pass")
        host.check(["true"], name=name, user=ORDINARY, status=code)


def test_abandon_stops_a_switch_that_cannot_save_its_programs(hosts):
    [host] = hosts(1)
    host.up("--workers", "1")
    host.run(["sh", "-c", "echo ready; exec sleep infinity"]).wait_output("ready")
    with open(RunDir(str(host.run_dir)).standby, "x"):  # takes the place of the standby's folder
        assert "--abandon" in host.control("down", "--force", status=1).stderr
        assert host.is_up()
        assert "No switch can adopt it" in host.cli("down", "--abandon")
    assert not host.is_up()


def test_workers_sets_the_number_of_workers(hosts, actor_on):
    [host] = hosts(1)
    host.up("--workers", "3")
    for _ in range(4):
        actor_on(host)("listener = listen(80)")
    assert sum(row["role"].startswith("worker") for row in host.ask("status")["processes"]) == 3


def test_host_port_leads_to_the_machines_localhost(own_host):
    client = ["bash", "-c", ": </dev/tcp/127.0.0.1/5432"]
    with listen(own_host.namespace, "127.0.0.1", 5432):
        own_host.check(client, status=1)
        own_host.check(client, options=["--host-port", "5432"], status=0)


def test_run_dir_chooses_the_switch(own_host):
    elsewhere = {"APPSWITCH_RUN_DIR": str(own_host.base / "nothing")}
    own_host.control("status", env=elsewhere, status=1)
    own_host.control("status", "--run-dir", str(own_host.run_dir), env=elsewhere, status=0)


@pytest.mark.security
def test_env_prefix_passes_variables_that_run_ignores_and_workdir_is_created(own_host, folder_on):
    project = folder_on(own_host, "project").path
    env = {"INNER_COLOR": "red", "INNER_APPSWITCH_RUN_DIR": "/nowhere", "OTHER": "secret"}
    options = "--sandbox", "--env-prefix=INNER_", "--workdir=/tmp/new"
    script = "echo $COLOR $INNER_COLOR $OTHER; pwd"
    done = own_host.check(["sh", "-c", script], options=options, env=env, cwd=project, status=0)
    assert done.stdout == "red\n/tmp/new\n"


def test_completion_prints_a_script_and_the_words_for_it(own_host):
    assert "completion --words" in own_host.cli("completion", "bash")
    assert "\n--wide\t" in own_host.cli("completion", "--words", "--", "ps", "--wi")


def test_apparmor_show_prints_the_profile(own_host):
    assert "flags=(unconfined) {\n  userns," in own_host.cli("apparmor", "show")
