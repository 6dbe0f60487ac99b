"""Options of the commands that list, select and disturb programs have their effect on one host."""

import fcntl
import os
import signal
import struct
import termios
from contextlib import closing, suppress

import pytest

from support import modes
from support.hosts import Hosts
from support.policies import apply, rule
from support.program import wait_until
from system.forward.machine import await_state
from system.service.acting import start_actor

pytestmark = pytest.mark.slow

COLUMNS = 30


@pytest.fixture(scope="module")
def host(appswitch_command, actor_file, python):
    """A host on which each listing has a row for `first`, and one for `second`."""
    if modes.MYSELF.uid != 0:
        pytest.skip("network namespaces for hosts need root")
    with closing(Hosts(1, appswitch_command)) as lab:
        lab[0].up("--workers", "1")
        actors = [add_rows(lab[0], actor_file, python, name) for name in ("first", "second")]
        yield lab[0]
        for actor in actors:
            actor.close()


def add_rows(host, actor_file, python, name):
    """Start a program, which is returned, and cause a denial, a fault and a reservation whose names contain its own."""
    server = start_actor(host, actor_file.parent, python, name, tags=[f"group={name}"])
    server("greet(listen(80), 'hello')")
    with closing(start_actor(host, actor_file.parent, python, f"{name}-ended", tags=["group=other"])) as client:
        client("listener = listen(80)")
        assert client(f"outcome({name!r}, 80)") == "EACCES"
    host.cli("fault", "add", "--to", f"{name}:9", "--refuse")
    wait_until(lambda: f"{name}-ended" in str(host.ask("reservations")), host.describe)
    return server


def start(host, *words, **popen):
    owner = host.mode.switch_owner
    host.programs.append(host.start([str(host._command(owner)), *words], words[0], owner, **popen))
    return host.programs[-1]


def in_terminal(host, *words):
    """Return the lines that a command prints to a narrow terminal."""
    master, slave = os.openpty()
    fcntl.ioctl(slave, termios.TIOCSWINSZ, struct.pack("HHHH", 100, COLUMNS, 0, 0))
    program, output = start(host, *words, stdout=slave), b""
    os.close(slave)
    with open(master, "rb", buffering=0) as terminal, suppress(OSError):  # EIO follows the last output
        while data := terminal.read(4096):
            output += data
    assert program.wait() == 0, program
    return output.decode().splitlines()


@pytest.mark.parametrize("command", ["ps", "services", "denials", "flows", "events", "fault list", "reservations list"])
def test_wide_ignores_the_terminals_width(host, command):
    narrow, wide = (max(map(len, in_terminal(host, *command.split(), *option))) for option in ((), ("--wide",)))
    assert wide > max(narrow, COLUMNS)


@pytest.mark.parametrize(
    ("command", "column"),
    [("ps", "name"), ("services", "name"), ("denials", "client"), ("fault list", "to"), ("reservations list", "name")],
)
def test_filter_selects_rows(host, command, column):
    text = host.cli(*command.split(), "--filter", f"{column}=first*")
    assert ("first" in text, "second" in text) == (True, False)


def test_watch_and_follow_print_new_rows(host, actor_file, python):
    watchers = [
        start(host, *command.split(), "--watch")
        for command in ("ps", "services", "denials", "fault list", "reservations list")
    ]
    watchers += [start(host, command, "--follow") for command in ("flows", "events", "logs")]
    *listings, log = watchers
    for program in listings:
        program.wait_output("second")
    log.wait_output("the switch is up")
    with closing(add_rows(host, actor_file, python, "third")):
        for program in listings:
            program.wait_output("third")
    for program in watchers:
        assert program.returncode is None
        program.stop()


@pytest.mark.parametrize("command", ["flows", "events"])
def test_since_and_last_shorten_a_history(host, command):
    everything = host.cli(command, "--since", "1h", "-o", "json")
    assert len(everything) > 1
    assert host.cli(command, "--since", "0", "-o", "json") == []
    assert len(host.cli(command, "--last", "1", "-o", "json")) == 1


def test_options_select_flows_and_events(host):
    for option in ("--from=first-ended", "--to=first"):
        assert {row["service"] for row in host.cli("flows", option, "-o", "json")} == {"first"}
    rows = host.cli("events", "--name", "first", "--kind", "service", "-o", "json")
    assert {(row["name"], row["kind"]) for row in rows} == {("first", "service")}


def test_all_shows_what_is_usually_left_out(host, actor_on):
    actor_on(host, "repeater")("greet(listen(80), 'hello'); [outcome('repeater', 80) for _ in range(3)]")
    wait_until(lambda: host.cli("flows", "--from", "repeater", "--all").count("allowed") == 3, host.describe)
    assert host.cli("flows", "--from", "repeater").count("allowed") == 1
    assert ("spoofed" in host.cli("status", "--all"), "spoofed" in host.cli("status")) == (True, False)
    host.cli("fault", "add", "--to", "expired", "--refuse", "--for", "0.1")
    wait_until(lambda: "expired" not in host.cli("fault", "list"), host.describe)
    assert "expired" in host.cli("fault", "list", "--all")


def test_resolve_decides_for_a_client_with_these_tags(host):
    host.control("resolve", "first:80", "--tag", "group=first", status=0)
    assert "denied" in host.control("resolve", "first:80", "--tag", "group=second", status=1).stdout


def test_faults_hang_delay_and_take_a_share(host, actor_on):
    program = actor_on(host, "target")
    program("listeners = [listen(port) for port in (81, 82)]; greet(listen(83), 'hello')")
    client = actor_on(host)
    host.cli("fault", "add", "--to", "target:81", "--hang")
    host.cli("fault", "add", "--to", "target:82", "--connect-delay", "0.3")
    host.cli("fault", "add", "--to", "target:83", "--refuse", "--rate", "50%")
    client("hung = begin_call('target', 81)[0]")
    client("import time; before = time.monotonic(); delayed = call('target', 82)")
    assert client("time.monotonic() - before") >= 0.3
    assert not client("events(hung, timeout=0)")
    assert set(client("[outcome('target', 83) for _ in range(60)]")) == {"hello", "ECONNREFUSED"}


@pytest.mark.parametrize("option", ["--pid", "--program"])
def test_one_instance_is_drained_undrained_and_stopped(host, python, option):
    def states():
        return {row["program"]: row["state"] for row in host.services(name)}

    name = option.removeprefix("--")
    server = [python, "-c", "import signal, socket; listener = socket.create_server(('', 80)); signal.pause()"]
    chosen, other = (host.run(server, name=name) for _ in range(2))
    host.wait_service(name, count=2)
    ids = {row["pid"]: row["id"] for row in host.ask("ps")}
    selection = option, str(chosen.pid if option == "--pid" else ids[chosen.pid])
    host.cli("drain", *selection)
    assert states() == {ids[chosen.pid]: "draining", ids[other.pid]: "up"}
    host.cli("undrain", *selection)
    assert set(states().values()) == {"up"}
    host.cli("stop", *selection)
    assert (chosen.wait(), other.returncode) == (-signal.SIGTERM, None)


@pytest.mark.parametrize(
    ("option", "before", "after", "state"),
    [("--health-failures", 0, 1, "up"), ("--health-successes", 1, 0, "unhealthy")],
    ids=["failures", "successes"],
)
def test_a_high_threshold_keeps_the_state(host, actor_on, option, before, after, state):
    """By default, three failures or two successes change the state."""
    name = option.removeprefix("--")
    code, results = host.work / f"{name}.code", host.work / f"{name}.results"
    code.write_text(str(before))
    results.touch()
    check = f"--health=cmd:code=$(cat {code}); echo $code >>{results}; exit $code"
    actor_on(host, name, options=[check, "--health-interval=0.2", f"{option}=99"])("listener = listen(80)")
    await_state(host, name, state)
    code.write_text(str(after))
    wait_until(lambda: results.read_text().split().count(str(after)) > 5, host.describe)
    assert host.services(name)[0]["state"] == state


def test_ui_opens_no_browser_on_request(host):
    env = {"BROWSER": "/bin/echo browser %s"}
    quiet = start(host, "ui", "--no-browser", "--port", "8801", env=env)
    quiet.wait_output("http://.*:8801/")
    usual = start(host, "ui", env=env)
    usual.wait_output("browser (file|http)")
    assert "browser file" not in quiet.output()
    assert "browser http" not in quiet.output()
    for program in (quiet, usual):
        program.stop()


def test_policy_commands_accept_unknown_keys_and_cut_on_request(own_host, actor_on):
    file = own_host.base / "typo.toml"
    file.write_text("defualt = 'allow'\n" + rule("deny", "", "name = 'db'"))
    for command in ("check", "apply"):
        assert "unknown key" in own_host.control("policy", command, str(file), status=1).stderr
        own_host.control("policy", command, str(file), "--allow-unknown-keys", status=0)
    apply(own_host, "default = 'allow'")
    server, client = actor_on(own_host, "db"), actor_on(own_host)
    server("listener = listen(80)")
    client("sock = call('db', 80)")
    server("sock = take(listener)[0]")
    own_host.cli("policy", "rollback", "--cut")
    assert client("outcome_of(lambda: sock.recv(1).decode())") in ("", "ECONNRESET", "ECONNABORTED")
