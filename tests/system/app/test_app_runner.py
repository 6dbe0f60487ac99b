"""The commands of `appswitch app` on one copy: order, output, failures and stopping."""

import os
import pty
import re
import select
import signal
from functools import partial

import pytest

from appswitch.app.logs import MAX_LOG_SIZE
from support.program import DEADLINE, wait_until
from system.app.fixtures import folder_on, own_host
from system.app.folders import browse

__all__ = ["folder_on", "own_host"]

#: Each part takes longer to exit than those that it needs, so only the runner can put them in order.
CHAIN = """
    [web]
    run = "SERVE 5173"
    needs = ["api"]
    open = 5173
    env = { LINGER = 0.3 }
    [api]
    run = "SERVE 5000"
    needs = ["migrate"]
    env = { LINGER = 0.15 }
    [migrate]
    once = "ASK 6379"
    needs = ["db"]
    [db]
    run = "SERVE 6379"
"""
#: A daemon that has left its parent and its session, and ignores SIGTERM.
DAEMON = """
    [daemon]
    run = '''(setsid sh -c 'trap "" TERM; echo daemon started >>$EVENTS; exec sleep 600' &); exec sleep 600'''
    ready = "start"
"""


@pytest.fixture
def folder(folder_on, own_host):
    return partial(folder_on, own_host)


def test_parts_start_in_order_meet_on_localhost_and_stop_in_reverse(folder, own_host):
    shop = folder("shop", CHAIN + 'env = { GATE = "gate" }')
    up = shop.start("up", "-d")
    assert shop.wait_state("migrate", "waiting")["detail"] == "for db to listen"
    wait_until(shop.events, lambda: "db to start")
    assert [row["state"] for row in shop.ps().values()] == ["starting", "waiting", "waiting", "waiting"]
    (shop.path / "gate").touch()
    assert up.wait() == 0, up
    assert up.output() == "http://shop.localhost:5173\n"
    assert "migrate * waiting for db to listen\n" in up.errors()
    assert shop.events() == [f"{part} {what}" for part in ("db", "api", "web") for what in ("started", "listening")]
    assert browse(own_host, "shop", 5173) == (200, "shop/web#1")
    assert shop.ask("5000", "5173>6379") == ["shop/api#1", "shop/db#1"]
    assert {row["transport"] for row in own_host.ask("services")} == {"tcp"}
    assert own_host.ask("status")["counters"]["unix"] == 0
    assert [(row["state"], row["ports"]) for row in shop.ps().values()] == [
        ("ready", [6379]),
        ("done", []),
        ("ready", [5000]),
        ("ready", [5173]),
    ]
    assert re.search(r"^shop/web .* http://shop\.localhost:5173 ", own_host.cli("services"), re.MULTILINE)
    shop.app("down")
    assert shop.events("stopped") == ["web", "api", "db"]
    assert shop.parts_left() == own_host.ask("ps") == []
    log = shop.app("logs", "migrate", "db").stdout
    assert log.index("db      | serving\n") < log.index("migrate | shop/db#1\n")
    assert "web" not in log
    assert "is not running" in shop.app("down").stderr


@pytest.mark.extended
def test_needs_waits_for_the_health_check_and_a_timeout_says_why(folder, own_host):
    shop = folder(
        "health",
        """
        [api]
        run = "SERVE 80"
        health = "http:/"
        health-interval = "200ms"
        instances = 2
        env = { ILL = "ill" }
        [web]
        run = "SERVE 81"
        needs = "api"
        """,
    )
    (shop.path / "ill").touch()
    assert (
        "web is not ready after 0.2s: waiting for api to pass"
        in shop.app("up", "-d", "--timeout", ".2", status=1).stderr
    )
    wait_until(lambda: all("503" in shop.ps()[f"api.{n}"]["detail"] for n in (1, 2)), lambda: f"checks: {shop.ps()}")
    assert "web" not in shop.events("started")
    (shop.path / "ill").unlink()
    shop.wait_state("web", "ready")
    assert sorted(shop.ask("80", "80")) == ["health/api#1", "health/api#2"]
    assert "health/app-run" in own_host.cli("flows", "--to", "health/api")
    (shop.path / "ill").touch()
    shop.wait_state("api.1", "unhealthy")
    assert "api.1 is unhealthy: HTTP status 503" in shop.app("up", "-d", status=1).stderr


@pytest.mark.extended
def test_ctrl_c_stops_in_reverse_and_output_is_labelled_and_coloured(folder):
    shop = folder(
        "colour",
        CHAIN
        + r"""
    [noisy]
    once = '''printf '\n\n\n\033[2J\033]0;title\007\033[31mred\033[0m\n10%%\r100%%\nno newline' '''
    """,
    )
    ours, terminal = pty.openpty()
    up = shop.start("up", stdout=terminal, env={"TERM": "xterm"})
    os.close(terminal)
    text, last = b"", b"\x1b[1mhttp://localhost:5173\x1b[0m\r\n\r\n"
    while last not in text:
        assert select.select([ours], [], [], DEADLINE)[0], text
        text += os.read(ours, 65536)
    assert re.search(rb"colour is up:\S+\r\n  \S+web .*//colour.localhost:5173.*\n.*web.*" + re.escape(last), text)
    assert "\x1b[32mready\x1b[0m" in shop.app("ps", env={"FORCE_COLOR": "1"}).stdout
    up.send_signal(signal.SIGINT)
    assert up.wait() == 0, up
    with open(ours, "rb", buffering=0) as screen, pytest.raises(OSError):  # noqa: PT012 (EIO is a terminal's end)
        while True:
            text += screen.read(65536)
    assert shop.events("stopped") == ["web", "api", "db"]
    assert shop.parts_left() == []
    assert text.startswith(b"http://colour.localhost:5173\r\n")
    assert (
        len({re.search(rb"\x1b\[(\d+)m" + name + rb" +\|\x1b\[0m serving", text)[1] for name in (b"db", b"web")}) == 2
    )
    shown = re.findall(rb"noisy +\|\x1b\[0m (.*)\x1b\[0m\r\n", text)
    assert shown == [b"\x1b[31mred\x1b[0m", b"100%", b"no newline"]
    assert "\x1b" not in shop.app("logs").stdout


@pytest.mark.slow
def test_a_parts_terminal_has_a_type_even_if_the_environment_has_none(folder):
    shop = folder("curses", '[plain]\nonce = "printenv TERM"\n[own]\nonce = "printenv TERM"\nenv = { TERM = "vt100" }')
    output = shop.app("up").stdout
    assert sorted(re.findall(r"(\w+) +\| (\w+)", output)) == [("own", "vt100"), ("plain", "xterm")]


@pytest.mark.extended
def test_ps_shows_the_link_of_a_part_under_exec(folder):
    shop = folder("byhand", '[web]\nrun = "SERVE 5173"\nopen = 5173\n[db]\nrun = "SERVE 6379"')
    for part in ("web", "db"):
        shop.start("exec", part)
        shop.wait_state(part, "running")
    table = shop.app("ps").stdout
    assert "http://byhand.localhost:5173" in table
    assert "()" not in table


@pytest.mark.extended
def test_a_failing_part_is_shown_with_its_last_lines_and_the_others_go_on(folder):
    shop = folder(
        "failing",
        """
        [bad]
        run = "seq 100; echo broken >&2; exit 3"
        [after]
        run = "SERVE 80"
        needs = ["bad"]
        [typo]
        run = "no-such-program"
        [good]
        run = "SERVE 81"
        """,
    )
    errors = shop.app("up", "-d", status=1).stderr
    assert re.search(
        r"bad failed \(exit code 3\)\. Its last lines:\nbad +\| 82\n(bad +\| \d+\n)+bad +\| broken\n", errors
    )
    assert "after is blocked: it needs bad, which has failed" in errors
    assert re.search(r"typo +\| .*no-such-program", errors)
    assert shop.ask("81") == ["failing/good#1"]
    shop.write("app.toml", '[bad]\nrun = "SERVE 82"\n[after]\nrun = "SERVE 80"\nneeds = ["bad"]')
    shop.app("restart", "bad")
    shop.wait_state("after", "ready")
    shop.app("down")
    shop.write("app.toml", '[bad]\nonce = "echo why; exit 4"\n[next]\nonce = "true"\nneeds = ["bad"]')
    assert "bad failed (exit code 4). Its last lines:\nbad  | why\n" in shop.app("up", status=1).stderr
    assert "command was not run" in shop.app("run", "--", "touch", "ran", status=125).stderr
    assert not (shop.path / "ran").exists()


@pytest.mark.extended
@pytest.mark.parametrize("victim", ["nobody", "runner"])
def test_down_leaves_no_process(folder, victim):
    shop = folder(f"down-{victim}", CHAIN + DAEMON)
    shop.app("up", "-d")
    wait_until(lambda: "daemon" in shop.events("started"), lambda: "the daemon")
    if victim == "runner":
        os.kill(shop.runner(), signal.SIGKILL)
        shop.wait_state("db", "orphaned")
    (shop.path / "app.toml").write_text("not [ toml")
    shop.app("down", "--timeout", "1.5")
    assert shop.parts_left() == []
    assert shop.events("stopped") == ["web", "api", "db"]
    assert {row["state"] for row in shop.ps().values()} == {"stopped"}


@pytest.mark.extended
@pytest.mark.parametrize("victim", ["command", "runner", "both"])
def test_a_killed_up_leaves_no_process(folder, victim):
    shop = folder(f"killed-{victim}", CHAIN)
    up = shop.start("up")
    shop.wait_state("web", "ready")
    runner = shop.runner()
    if victim == "both":
        os.kill(runner, signal.SIGSTOP)
    if victim != "runner":
        up.kill()
    if victim != "command":
        os.kill(runner, signal.SIGKILL)
    if victim == "runner":
        assert up.wait() == 1
        assert "was killed" in up.errors()
    if victim == "both":
        assert "stopping the parts that it left" in shop.app("up", "-d", "db").stderr
        assert len(shop.parts_left()) == 1
    else:
        shop.wait_nothing_left()
    assert shop.events("stopped") == ["web", "api", "db"]


@pytest.mark.extended
def test_a_second_ctrl_c_kills_and_a_part_that_exits_takes_its_daemons_along(folder):
    shop = folder("twice", DAEMON + '[quick]\nonce = "setsid sleep 601 &"')
    up = shop.start("up")
    wait_until(lambda: shop.events("started"), lambda: "the daemon")
    shop.wait_state("quick", "done")
    wait_until(lambda: len(shop.parts_left()) == 2, lambda: f"the step's daemon to end: {shop.parts_left()}")

    def has_ended():
        up.send_signal(signal.SIGINT)
        return up.returncode is not None

    wait_until(has_ended, lambda: f"{up}", 8)  # before the stop's timeout
    assert "daemon * stopped by SIGKILL" in up.output()
    assert shop.parts_left() == []


@pytest.mark.extended
def test_a_stop_signal_reaches_a_server_behind_a_shell_and_ctrl_c_spares_other_parts(folder):
    shop = folder("signal", '[db]\nrun = "bash db.sh; true"\nstop-signal = "SIGINT"\n[other]\nrun = "SERVE 80"')
    shop.write("db.sh", 'trap "echo db stopped >>$EVENTS; exit" INT; trap "" TERM; echo up; read')
    shop.app("up", "-d", "other")
    up = shop.start("up", "db")
    up.wait_output(r"db \| up")
    up.send_signal(signal.SIGINT)
    assert up.wait() == 0, up
    assert shop.events("stopped") == ["db"]
    assert shop.app("run", "echo", "-n", "still").stdout == "still"
    assert shop.ps()["other"]["state"] == "ready"
    shop.start("up", "db").wait_output(r"db \| up")
    shop.app("down", "--timeout", "1h")  # the shell's child does not wait for its turn


@pytest.mark.extended
def test_status_is_right_when_it_cannot_be_saved(folder, own_host):
    shop = folder("unsaved", '[db]\nrun = "SERVE 80"')
    shop.app("up", "-d")
    [state] = own_host.work.glob(".local/state/appswitch/apps/*/unsaved")
    state.chmod(0o500)
    try:
        assert "warning: some output was not saved" in shop.app("restart").stderr
        assert [shop.ps()["db"]["pid"]] == shop.parts_left()
        os.kill(shop.runner(), signal.SIGKILL)
        shop.wait_state("db", "orphaned")
        shop.app("down")
        assert shop.parts_left() == []
    finally:
        state.chmod(0o700)


@pytest.mark.extended
def test_up_again_restarts_only_what_changed(folder):
    shop = folder("again", CHAIN)
    shop.app("up", "-d", "api")
    before = shop.ps()
    assert list(before) == ["db", "migrate", "api"]
    shop.write("app.toml", CHAIN.replace("SERVE 5000", "SERVE 5001"))
    assert "migrate * started" not in shop.app("up", "-d", env={"UNRELATED": "1"}).stderr
    after = shop.ps()
    assert (after["db"]["pid"], after["api"]["ports"]) == (before["db"]["pid"], [5001])
    shop.app("restart", "db")
    assert shop.events("stopped") == ["api", "db"]
    shop.write("app.toml", '[db]\nrun = "SERVE 6379"')
    shop.app("up", "-d")
    wait_until(lambda: len(shop.parts_left()) == 1, lambda: "the removed parts to end")
    assert shop.events("stopped") == ["api", "db", "web", "api"]
    assert "did you mean db?" in shop.app("down", "bd", status=1).stderr


@pytest.mark.extended
def test_restart_policies_and_appswitch_stop(folder, own_host):
    shop = folder(
        "policies",
        """
        [always]
        run = "SERVE 80"
        restart = "always"
        [flaky]
        run = "test -e tried && exec SERVE 81; touch tried; exit 1"
        restart = "on-failure"
        [never]
        run = "SERVE 82"
        """,
    )
    assert "flaky  * exit code 1; restarting in 0.25s" in shop.app("up", "-d").stderr
    before = shop.ps()
    os.kill(before["always"]["pid"], signal.SIGTERM)  # it exits with 0
    os.kill(before["flaky"]["pid"], signal.SIGTERM)
    os.kill(before["never"]["pid"], signal.SIGKILL)
    assert shop.wait_state("never", "failed")["detail"] == "killed by SIGKILL"
    shop.wait_state("flaky", "exited")
    wait_until(lambda: shop.events("listening").count("always") == 2, lambda: "the restart")
    shop.wait_state("always", "ready")
    own_host.cli("stop", "policies/always")
    shop.wait_state("always", "stopped")
    shop.wait_nothing_left()
    shop.write("app.toml", '[loop]\nrun = "echo again; exit 1"\nrestart = "always"')
    assert "loop has failed 3 times" in shop.app("up", "-d", status=1).stderr


@pytest.mark.extended
def test_run_starts_the_application_for_as_long_as_its_commands_run(folder):
    shop = folder("lease", '[db]\nrun = "SERVE 6379"')
    shop.write(".env", "SECRET=s3\n")
    shop.write("wait.sh", "echo in; until test -e leave; do sleep 0.02; done; ASK 6379; echo $SECRET; exit 7")
    first = shop.start("run", "--", "sh", "-c", "echo in; exec sleep 600")
    first.wait_output("in")
    second = shop.start("run", "--", "sh", "wait.sh")
    second.wait_output("in")
    os.kill(first.pid, signal.SIGTERM)
    assert first.wait() == 128 + signal.SIGTERM
    (shop.path / "leave").touch()
    assert (second.wait(), second.output()) == (7, "in\nlease/db#1\ns3\n")
    assert shop.events() == ["db started", "db listening", "db stopped"]
    assert shop.parts_left() == []


def test_a_procfile_works_as_it_is(folder, own_host):
    shop = folder("heroku")
    shop.write(
        "Procfile", "web: SERVE 3000\napi: SERVE $PORT\n# a comment\nworker: cat\nrelease: echo $A-$B >released\n"
    )
    (shop.path / "Procfile").write_bytes(
        b"\xef\xbb\xbf" + (shop.path / "Procfile").read_bytes().replace(b"\n", b"\r\n")
    )
    (shop.path / ".env").write_bytes(
        b"\xef\xbb\xbfexport A='x y'\r\nB=\"${A}!\"\r\nPYTHONPATH=.\r\nAPPSWITCH_WITHOUT=launcher"
    )
    shop.write("json.py", "raise SystemExit('the launcher must not import the application')")
    assert shop.app("up", "-d").stdout == "http://heroku.localhost:3000\nhttp://heroku.localhost:5100\n"
    assert browse(own_host, "heroku", 3000) == (200, "heroku/web#1")
    assert (shop.path / "released").read_text() == "x y-x y!\n"
    assert {part: (row["state"], row["ports"]) for part, row in shop.ps().items()} == {
        "release": ("done", []),
        "web": ("ready", [3000]),
        "api": ("ready", [5100]),
        "worker": ("ready", []),
    }


@pytest.mark.extended
def test_a_procfiles_release_reaches_its_database(folder):
    shop = folder("ledger")
    shop.write("Procfile", "release: ASK 5432 | grep ledger/db\nweb: SERVE 3000\ndb: SERVE 5432\nredis: cat\n")
    shop.app("up", "-d")
    assert shop.events("listening") == ["db", "web"]


@pytest.mark.extended
def test_a_procfiles_release_may_create_its_database(folder):
    shop = folder("archive")
    shop.write("Procfile", "release: mkdir data\ndb: test -d data && SERVE 5432\n")
    shop.app("up", "-d")
    assert shop.events("listening") == ["db"]


@pytest.mark.extended
def test_a_slow_server_that_nothing_needs_is_waited_for(folder):
    busy = "timeout 3 sh -c 'while :; do :; done'"
    shop = folder("slow", f'[a]\nrun = "{busy}; exec SERVE 80"\n[b]\nrun = "SERVE 81"')
    shop.app("up", "-d")
    assert shop.events("listening") == ["b", "a"]


@pytest.mark.extended
def test_logs_are_bounded_and_a_stalled_reader_blocks_nothing(folder, own_host):
    flood = "until test -e go; do sleep 0.02; done; yes $(printf %04000d 0) | head -5000; echo last; exec SERVE 80"
    shop = folder("flood", f'[api]\nrun = "echo first; {flood}"\nready = "start"')
    shop.app("up", "-d")
    stalled, follower = shop.start("logs", "-f"), shop.start("logs", "-f", "api")
    for program in (stalled, follower):
        program.wait_output("first")
    stalled.send_signal(signal.SIGSTOP)
    (shop.path / "go").touch()
    wait_until(lambda: shop.events("listening"), lambda: "the end of the flood")
    stalled.send_signal(signal.SIGCONT)
    stalled.wait_output(" lines were not shown")
    sizes = [path.stat().st_size for path in own_host.work.glob(".local/state/appswitch/apps/*/flood/logs/api*")]
    assert len(sizes) == 2
    assert max(sizes) <= MAX_LOG_SIZE
    assert "api | last\n" in shop.app("logs", "--tail", "2").stdout
    shop.app("down")
    assert follower.wait() == 0
    assert follower.output().count("first") == 1


def test_up_warns_once_of_gradles_home_and_of_a_build_tools_port(folder):
    shop = folder("built", '[api]\nrun = "SERVE 0"\ninstances = 2\n[web]\nrun = "SERVE 80"\nneeds = ["api"]')
    shop.write("build.gradle", "")
    errors = shop.app("up", "-d").stderr + shop.app("up", "-d").stderr
    advice = ['`GRADLE_USER_HOME = ".gradle/home"` to [env]', "`ready = PORT` to [api]"]
    assert [errors.count(line) for line in advice] == [1, 1]
