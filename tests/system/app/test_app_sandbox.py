"""`app up --sandbox`: an agent that works in a copy, and can edit its files."""

import json
import shutil
import subprocess
from pathlib import Path

import pytest

from support.program import wait_until
from system.app.fixtures import folder_on, own_host, roots_host
from system.app.folders import confine, inside

__all__ = ["folder_on", "own_host", "roots_host"]

pytestmark = [pytest.mark.slow, pytest.mark.starts_first, pytest.mark.security]
FILE = """
[web]
run = "sh -c 'cat $SECRET_FILE; echo at $PWD with $TOKEN/$OWN; exec SERVE 8000'"
dir = "data/${APPSWITCH_APP}"
env = { OWN = "own" }
health = 'cmd:test ! -e "$SECRET_FILE" && test "$OWN" = own && touch checked'
health-interval = 0.2

[cache]
run = "SERVE 0.0.0.0:6379"
name = "cache"
"""
#: This library notes in which processes it was loaded without a sandbox around it.
PRELOAD = """
#include <fcntl.h>
#include <unistd.h>
__attribute__((constructor)) static void loaded(void) { close(creat(access(SECRET, F_OK) ? INSIDE : OUTSIDE, 0666)); }
"""


def test_a_confined_copy(own_host, folder_on):
    secret = own_host.work / "secret"
    secret.write_text("hunter2")
    other = folder_on(own_host, "other", '[db]\nrun = "SERVE 0.0.0.0:5432"')
    other.app("up", "-d")
    shop = folder_on(own_host, "shop", FILE)
    places = {"SECRET": secret, "INSIDE": shop.path / "inside", "OUTSIDE": shop.path / "outside"}
    build = ["gcc", "-shared", "-xc", "-", "-o", shop.path / "preload.so"]
    subprocess.run([*build, *(f'-D{key}="{path}"' for key, path in places.items())], input=PRELOAD.encode(), check=True)
    shop.write(".env", f"SECRET_FILE={secret}\nLD_PRELOAD={shop.path}/preload.so\n")

    assert "accepted from its files: name cache.shop, name shop" in confine(shop).stderr
    assert (shop.path / "data/shop/checked").exists()
    assert shop.ask("8000", "cache:6379") == ["shop/web#1", "cache.shop/cache#1"]
    assert shop.ask("other:5432") != ["other/db#1"]
    logs = inside(shop, f"cat {secret}; echo [$TOKEN]; grep -ahs TOKEN= /proc/*/environ; ./appswitch app logs web")
    assert f"at {shop.path}/data/shop with /own" in logs
    assert ("hunter2" in logs, "[]" in logs, "TOKEN=" in logs, "cache" in logs) == (False, True, False, False)
    inside(shop, "echo kept > ~/notes; ! touch ../lost")
    assert inside(shop, "cat ~/notes") == "kept\n"
    assert (places["INSIDE"].exists(), places["OUTSIDE"].exists()) == (True, False)

    tool = shutil.copy("/bin/true", own_host.work)
    assert "not found" in shop.app("run", "--", tool, status=127).stderr  # a command's path grants nothing

    before = shop.ps()
    own_host.cli("up", "--upgrade")
    script = """
        sed -i 's/own/edited/; $a expose = "7000:6379"' app.toml
        ./appswitch app restart web && ./appswitch app ps -o json > ps.json && ./appswitch app logs -n 20 web
        for words in down "up --no-sandbox" focus prune "down --all" "ps --all" "restart --as other" "restart db"; do
            ./appswitch app $words && exit 1
        done
        true
    """
    output = inside(shop, script)
    assert (output.count("with /own"), "edited" in output) == (2, False)
    after = {row["part"]: row for row in json.loads((shop.path / "ps.json").read_text())}
    assert after == shop.ps()
    assert [after[part]["pid"] == before[part]["pid"] for part in ("web", "cache")] == [False, True]
    assert other.events("started") == ["db"]

    assert "expose 7000:6379" in shop.app("up", "-d", status=1).stderr
    assert "expose 7000:6379" in shop.app("restart", status=1).stderr
    shop.write("app.toml", FILE)
    assert "runs in a sandbox" in shop.app("export", "systemd", "--to", "units", status=1).stderr
    assert shop.app("exec", "web", "--", "test", "-e", str(secret), status=1).stderr == ""

    shop.write("app.toml", f'[job]\nonce = "cat {secret}"')
    assert "stopping shop first" in shop.app("up", "-d", "--no-sandbox").stderr
    assert "hunter2" in shop.app("logs").stdout


def test_no_request_from_inside_widens_or_stops(own_host, folder_on, python):
    shop = folder_on(own_host, "shop2", '[web]\nrun = "SERVE 8000"')
    shutil.copy(Path(__file__).parent / "src/ask_runner.py", shop.path)
    shop.write(".env", "https_proxy=http://127.0.0.1:3128")
    confine(shop, "--egress-allow", "a.example b.example", "--egress-report", "--egress-proxy", "http://127.0.0.1:3128")
    own_host.cli("allow", "shop2", "--remove", "a.example")
    inside(shop, 'test -z "$https_proxy" && ./appswitch app restart')
    assert "http://127.0.0.1:3128" in own_host.cli("inspect", "shop2/web")
    assert own_host.cli("allow", "shop2/web").splitlines()[1:] == ["b.example"]
    reporter = shop.start("run", "--", "sh", "-c", "getent hosts c.example; sleep 60")
    wait_until(lambda: "denied c.example" in reporter.errors(), reporter.errors)
    pid = shop.ps()["web"]["pid"]
    requests = (
        {"op": "down", "keys": None, "timeout": 0},
        {"op": "up", "plan": [], "start": [], "restart": [], "env": {}},
        {"op": "input", "text": "typed\n"},
        {"op": "restart", "keys": "web"},
        {"op": "restart", "keys": ["web"], "numbers": {"web": 1}},
        {"op": "restart", "keys": ["web"], "numbers": {"web": [0, 2, {}], "../web": [1]}},
        {"op": "restart", "keys": [{}, "../web"], "follow": 1},
        {"op": "logs", "keys": ["../runner"], "tail": -1, "until": 1e300},
        [{"op": "ps"}] * 100,
    )
    answers = shop.app("run", "--", python, "-S", "ask_runner.py", "sandbox", *map(json.dumps, requests)).stdout
    assert answers.split() == [*["refused"] * 5, *["result"] * 3, "closed"]
    assert "does not work inside a sandbox" in inside(shop, "./appswitch app attach", status=1)
    assert "web | serving" in shop.app("attach", stdin=subprocess.DEVNULL).stdout
    assert shop.ps()["web"]["pid"] == pid


def test_a_parts_processes_get_their_time_to_stop_but_those_of_a_command_end_with_it(own_host, folder_on):
    shop = folder_on(own_host, "shop4", '[job]\nrun = "sh outer.sh"\nready = "start"')
    shop.write("outer.sh", "sh inner.sh; true")
    shop.write("inner.sh", "trap 'sleep 1.5; echo $$ >> finished; exit' TERM; touch started; sleep 600 & wait")
    confine(shop)
    wait_until((shop.path / "started").exists, lambda: "the part's start")
    assert inside(shop, "flock lock sleep 600 & cat /proc/[0-9]*/cmdline | grep -c 'inne[r]'", status=1) == "0\n"
    inside(shop, "flock --nonblock lock true")
    assert "SIGKILL" not in shop.app("down").stderr
    assert (shop.path / "finished").read_text() == "3\n"


def test_only_up_prints_the_warnings_about_git(own_host, folder_on):
    shop = folder_on(own_host, "shop3", '[web]\nrun = "SERVE 8000"')
    shop.write(".git", "gitdir: /missing")
    assert confine(shop).stderr.count("git will not work") == 1
    assert "git will not work" not in shop.app("logs").stdout + inside(shop, "true")


def test_a_copy_keeps_the_focus_when_it_is_confined(own_host, folder_on):
    first, second = (
        folder_on(own_host, name, '[web]\nrun = "SERVE 80"\nopen = "8123:80"') for name in ("first", "second")
    )
    for folder in (first, second):
        folder.app("up", "-d")
    result = confine(first)
    assert "because its sandbox has changed" in result.stderr
    assert "first has the focus" in result.stderr


def test_an_agent_repairs_the_only_part(roots_host, folder_on):
    shop = folder_on(roots_host, "shop", '[web]\nrun = "sh start.sh"\nready = 8000\ngenerator = "ptrace"')
    shop.write("start.sh", "echo $APPSWITCH_SANDBOX >> sandboxed; exec SERVE 8000")
    shop.app("up", "-d")
    command = shop.start("run", "--", "sh", "-c", "echo waiting; exec sleep 60")
    command.wait_output("waiting")
    assert "would stay outside the sandbox" in shop.app("up", "--sandbox", status=1).stderr
    assert "shop runs from" in shop.app("up", "--sandbox", "--as", "second", status=1).stderr
    command.stop()
    wait_until(lambda: "app-run" not in roots_host.cli("ps"), "the end of the command")
    assert "stopping shop first" in confine(shop).stderr
    script = """
        mv start.sh good.sh; echo 'echo broken; exit 3' > start.sh
        ./appswitch app restart && exit 1
        ./appswitch app ps
        mv good.sh start.sh
        ./appswitch app restart
    """
    output = inside(shop, script)
    assert ("web | broken" in output, "failed" in output) == (True, True)
    assert (shop.path / "sandboxed").read_text() == "\n1\n1\n"

    shop.write("start.sh", "echo broken; exit 3")
    shop.app("down")
    assert "shop stays up" in shop.app("up", "-d", status=1).stderr
    follower = shop.start("run", "--", "./appswitch", "app", "logs", "-f")
    follower.wait_output(r"web \| broken(?s:.*)web \* failed")
    shop.write("start.sh", "exec SERVE 8000")
    inside(shop, "./appswitch app restart")
    shop.app("down")
    assert follower.wait() == 0
    assert "web * stopped" in follower.output()
    command = str(roots_host._command(roots_host.mode.program_owner))
    alone = shop.app("restart", under=[command, "run", "--sandbox", "--"], status=1)
    assert "belongs to no application" in alone.stderr
