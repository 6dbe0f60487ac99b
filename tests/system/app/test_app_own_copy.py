"""`appswitch app` in a shell that `app run` has started."""

import json
import os
from pathlib import Path

import pytest

from support.program import wait_until
from system.app.fixtures import folder_on, own_host, roots_host
from system.app.folders import confine, inside
from system.app.workstation import workstation

__all__ = ["folder_on", "own_host", "roots_host", "workstation"]

pytestmark = pytest.mark.slow
SHOWS_VARIABLES = """
[web]
run = 'echo "[$OLD] [$NEW] [$LIST] [$MINE]"; exec SERVE 8000'
ready = 8000
"""


def with_command(folder):
    """Let `inside` run appswitch in a copy that is not confined."""
    host = folder.switch
    (folder.path / "appswitch").symlink_to(host._command(host.mode.program_owner))
    return folder


def test_a_shell_controls_its_own_copy(own_host, folder_on):
    shop = with_command(folder_on(own_host, "shop", SHOWS_VARIABLES))
    other = folder_on(own_host, "other", '[db]\nrun = "SERVE 5432"')
    shop.write(".env", "OLD=old\nLIST=a:${LIST}\n")
    other.app("up", "-d")
    for words in ((), ("--as", "review")):
        shop.app("up", "-d", *words, env={"LIST": "outside"})
    before = shop.ps()["web"]["pid"]
    script = f"""
        export MINE=mine; app="$PWD/appswitch app"
        rm -f .env; cp app.toml own.toml; mv -f own.toml app.toml  # these belong to root
        printf 'NEW=new\\nLIST=a:${{LIST}}\\n' > .env
        printf '[cache]\\nrun = "{" ".join(shop.serving(6379))}"' >> app.toml
        $app restart web && cd / && $app up -d && cd {other.path} && ! $app up -d -- true && $app logs web &&
            $app ps -o json > {shop.path}/ps.json
        $app run -- sh -c 'echo "ran with $MINE"; exit 7'
    """
    result = shop.app("run", "--as", "review", "--", "sh", "-c", script, status=7)
    shop.app("down", "--as", "review")
    assert "[] [new] [a:outside] []" in result.stdout
    assert "ran with mine" in result.stdout
    assert "cannot start this folder's application" in result.stderr
    assert "acts on that copy, and not on this folder's" in result.stderr
    rows = json.loads((shop.path / "ps.json").read_text())
    assert [(row["name"], row["state"]) for row in rows] == [("review/web", "ready"), ("review/cache", "ready")]
    assert (shop.ps()["web"]["pid"], other.events("started")) == (before, ["db"])


def test_a_shell_repairs_the_only_part_but_starts_no_copy(roots_host, folder_on):
    shop = with_command(folder_on(roots_host, "repair"))
    shop.write("start.sh", "exec SERVE 8000")
    shop.app("up", "-d", "--", "sh", "start.sh")
    script = """
        mv start.sh saved.sh && ! ./appswitch app restart && mv saved.sh start.sh && ./appswitch app up -d &&
        ./appswitch app down main && ./appswitch app up -d && ./appswitch app restart &&
        for words in "up -d --sandbox" "up -d --as second" "run --host-ports 1 true" "exec main"; do
            ./appswitch app $words 2>&1 | grep -q "run it outside" || exit 1
        done
    """
    inside(shop, script)
    assert shop.events("started") == ["main"] * 4
    assert "outside" in inside(shop, "./appswitch app down && ./appswitch app up", status=1)
    shop.wait_nothing_left()

    shop.app("up", "-d")
    inside(shop, "./appswitch app down main")
    shop.wait_nothing_left()  # the runner stays only as long as the shell


@pytest.mark.security
def test_a_shell_trusts_only_the_directory_that_its_runner_sees_as_roots(roots_host, folder_on):
    shop = with_command(folder_on(roots_host, "trusting", '[web]\nrun = "SERVE 8000"'))
    shop.app("up", "-d")
    assert "ready" in inside(shop, "./appswitch app ps")
    run_dir = Path(str(roots_host.run_dir))
    script = "touch started; until test -e changed; do sleep 0.05; done; ./appswitch app ps"
    shell = shop.start("run", "--", "sh", "-c", script)
    wait_until((shop.path / "started").exists, lambda: "the shell")
    os.chown(run_dir, roots_host.mode.program_owner.uid + 1, -1)
    try:
        shop.write("changed", "")
        shell.wait()
    finally:
        os.chown(run_dir, 0, -1)
    assert "disconnected" in shell.output()


@pytest.mark.security
def test_a_shell_with_an_allow_list_starts_nothing(own_host, folder_on):
    shop = with_command(folder_on(own_host, "listed", 'egress-allow = "none"\n[web]\nrun = "SERVE 8000"'))
    shop.app("up", "-d")
    for words in ("restart", "up -d --host-ports all"):
        assert "cannot control an application" in inside(shop, f"./appswitch app {words}", status=1)
    assert "host ports" not in shop.app("up", "-d").stderr
    assert shop.events("started") == ["web"]


@pytest.mark.security
def test_up_in_a_sandbox_only_starts_what_is_down(own_host, folder_on):
    text = '[seed]\nonce = "echo >> seeded"\n[web]\nrun = "SERVE 8000"\nneeds = ["seed"]\n[db]\nrun = "SERVE 5432"\n'
    shop = folder_on(own_host, "confined", f'{text}[spare]\nrun = "SERVE 9000"')
    confine(shop, "web", "db")
    shop.app("down", "web")
    before = shop.ps()
    script = """
        sed -i s/8000/8001/ app.toml
        for words in "--host-ports all" --no-sandbox "--only web" --accept-changes "-- sleep 1" spare; do
            ./appswitch app up $words 2>&1 | grep -q "inside a sandbox" || exit 1
        done
        ./appswitch app ps | grep "web.*stopped" && ./appswitch app up -d && ./appswitch app up &&
        ./appswitch app run -- sh -c 'exit 7'
    """
    inside(shop, script, status=7)
    after = shop.ps()
    assert (after["web"]["ports"], after["db"]["pid"], list(after)) == ([8000], before["db"]["pid"], list(before))
    assert (shop.events("started").count("web"), (shop.path / "seeded").read_text()) == (2, "\n")


@pytest.mark.extended
def test_a_shell_finds_its_copy_under_a_named_switch(workstation):
    shop = workstation.write(workstation.home / "shop")
    named = f"--run-dir {workstation.session}/named"
    workstation.app(f"up -d {named}", shop)
    before = workstation.parts()
    workstation.app(f"run {named} -- {workstation.command} app restart job", shop)
    assert [old == new for old, new in zip(before, workstation.parts(), strict=True)] == [False, True]
