"""`app up -- CMD`: a project without a file, in several worktrees."""

import json
import shutil
import signal
from pathlib import Path

import pytest

from support.program import wait_until
from system.app.fixtures import folder_on, own_host
from system.app.folders import browse, confine, inside

__all__ = ["folder_on", "own_host"]

pytestmark = pytest.mark.slow


@pytest.fixture
def worktrees(own_host, folder_on):
    """Makes a repository and a linked worktree, with the files by which git links them."""

    def make(name):
        main, fix = folder_on(own_host, name), folder_on(own_host, f"{name}-fix")
        (git_dir := main.path / ".git/worktrees/fix").mkdir(parents=True)
        (git_dir / "commondir").write_text("../..\n")
        fix.write(".git", f"gitdir: {git_dir}\n")
        return main, fix

    return make


def ports(folder, *words):
    return {part: row["ports"] for part, row in folder.ps(*words).items()}


@pytest.mark.security
def test_a_command_runs_in_all_worktrees_and_only_for_its_user(worktrees, own_host):
    main, fix = worktrees("shop")
    main.write("package.json", '{"scripts": {"dev": "vite"}}')
    assert "run `appswitch app up -- npm run dev`" in main.app("up", "-d", status=1).stderr
    assert "up --sandbox -- npm run dev`" in main.app("up", "--sandbox", status=1).stderr
    assert not main.processes()

    line = f'echo "[$PORT] [$1] [$A]"; {" ".join(main.serving(3000))} & exec {" ".join(main.serving(8000))}'
    main.app("up", "-d", "--", "A=a b", "sh", "-c", line, "sh", "$HOME; *")
    assert "main | [] [$HOME; *] [a b]" in main.app("logs", "main").stdout
    assert "remembered for all worktrees" in fix.app("up", "-d").stderr
    uid = own_host.mode.program_owner.uid
    for folder, name, label in ((main, "shop", "shop"), (fix, "shop-fix.shop", "shop-fix-shop")):
        wait_until(lambda folder=folder: len(folder.ps()["main"]["links"]) == 2, folder.ps)
        for port in (3000, 8000):
            assert browse(own_host, label, port, uid) == (200, f"{name}/main#1")
            assert browse(own_host, label, port, uid + 1)[0] == 404
    assert fix.ask("8000") == ["shop-fix.shop/main#1"]


def test_a_worktree_uses_its_own_files(worktrees):
    main, fix = worktrees("files")
    line = f'echo "$TMPDIR" >"$1"; exec {" ".join(main.serving(3000))}'
    shell = {"TMPDIR": str(main.path)}
    main.app("up", "-d", "--", "sh", "-c", line, "sh", f"{main.path}/seen", env=shell)
    assert f"now lead into {fix.path}" in fix.app("up", "-d", env=shell).stderr
    assert (main.path / "seen").read_text() == f"{main.path}\n"
    temporary = Path((fix.path / "seen").read_text().strip())
    assert (temporary.parent, temporary.is_dir()) == (main.path, True)
    assert fix.app("run", "--", "printenv", "TMPDIR").stdout == f"{temporary}\n"

    fix.app("down")
    shutil.rmtree(fix.path)
    main.app("prune")
    assert not temporary.exists()


def test_up_waits_for_a_server_that_starts_after_another(own_host, folder_on):
    folder = folder_on(own_host, "shop")
    api, front_end = (" ".join(folder.serving(port)) for port in (3000, 5173))
    build = "timeout 1 sh -c 'while :; do :; done'"
    started = folder.app("up", "-d", "--", f"{api} & {build}; exec {front_end}")
    assert sorted(started.stdout.split()) == ["http://shop.localhost:3000", "http://shop.localhost:5173"]


def test_a_command_wins_over_a_procfile_until_it_is_forgotten(worktrees):
    main, fix = worktrees("blog")
    for folder in (main, fix):
        folder.write("Procfile", "web: SERVE 5000\n")
    main.app("up", "-d", "--", "web")
    assert "instead of Procfile" in main.app("up", "-d", "--", *main.serving(3000)).stderr
    assert (ports(main), main.events("stopped")) == ({"main": [3000]}, ["web"])
    assert "not remembered. Its last lines:\nmain | 1.2\n" in main.app("up", "-d", "--", "echo", "1.2").stderr
    assert "instead of Procfile" in fix.app("up", "-d").stderr
    assert ports(fix) == {"main": [3000]}
    assert "not the remembered command" in main.app("up", "-d", "--", "web").stderr
    assert ports(main) == {"web": [5000]}

    assert "forgot the command" in main.app("up", "-d", "--forget-command").stderr
    fix.app("restart")  # a running copy keeps its command
    assert ports(fix) == {"main": [3000]}
    fix.app("up", "-d")
    assert ports(fix) == {"web": [5000]}


@pytest.mark.extended
def test_a_mistake_replaces_no_command(worktrees):
    main, _ = worktrees("typo")
    main.write("Procfile", "web: SERVE 5000\nsleep: cat\n")
    assert "did you mean web?" in main.app("up", "-d", "--", "wbe", status=1).stderr
    assert "did you mean web?" in main.app("up", "-d", "--", "sleep", "wbe", status=1).stderr
    main.app("up", "-d", "--", f"cd . && exec {' '.join(main.serving(3000))}")
    pid = main.ps()["main"]["pid"]
    for words in (["nmp", "run", "dev"], ["nmp run dev && true"], ["bin/dev"], ["A=1"], [""]):
        main.app("up", "-d", "--", *words, status=1)
    assert main.ps()["main"]["pid"] == pid
    for detach in (["-d"], []):
        main.app("up", *detach, "--", "sh", "-c", "echo no such script; exit 1", status=1)
        assert "no such script" in main.app("logs").stdout
    main.app("up", "-d")
    assert ports(main) == {"main": [3000]}

    main.app("down")
    attached = main.start("up", "--", *main.serving(3001))
    attached.wait_output("typo is up")
    attached.send_signal(signal.SIGINT)
    attached.wait()
    main.app("up", "-d")
    assert ports(main) == {"main": [3001]}


@pytest.mark.extended
def test_each_subcommand_finds_a_command(worktrees, own_host, folder_on):
    main, fix = worktrees("mono")
    site, other_site = (folder_on(own_host, f"{each.path.name}/apps/site") for each in (main, fix))
    (site.path / "src").mkdir()
    site.write(".env", "WORD=default")
    site.write("other.env", "WORD=other")
    site.app("up", "-d", "--", *site.serving(3000))
    assert "has no app.toml" in main.app("up", "-d", status=1).stderr
    other_site.app("up", "-d")
    assert other_site.ask("3000") == ["mono-fix.site/main#1"]

    deeper = {"cwd": site.path / "src"}
    assert site.app("run", "--", "sh", "-c", "echo ${WORD-unset}", **deeper).stdout == "unset\n"
    assert json.loads(site.app("check", "-o", "json", **deeper).stdout)[0]["folder"] == str(site.path)
    assert "site has the focus" in site.app("focus", **deeper).stdout
    assert "write it into an app.toml" in site.app("export", "systemd", "--to", "units", status=1).stderr
    site.app("up", "-d", "--as", "review", "--env-file", "other.env")
    site.app("restart", "--as", "review")
    assert site.app("exec", "--as", "review", "main", "sh", "-c", "echo $WORD").stdout == "other\n"
    assert "is a copy of" in other_site.app("down", "--as", "review", status=1).stderr
    site.app("down", "--as", "review")
    site.app("down", **deeper)

    shutil.rmtree(other_site.path)
    assert "stopped mono-fix.site" in main.app("prune").stdout
    assert "serving" in site.app("logs").stdout
    site.write("app.toml", '[web]\nrun = "SERVE 8000"')
    assert "using app.toml, not the remembered command" in site.app("up", "-d").stderr
    assert "takes no command" in site.app("up", "-d", "--", *site.serving(3000), status=1).stderr
    assert ports(site) == {"web": [8000]}


@pytest.mark.extended
def test_a_folder_without_git_keeps_its_command_when_it_moves(own_host, folder_on):
    plain = folder_on(own_host, "plain")
    plain.write("Procfile", "web: SERVE 5000\n")
    plain.app("up", "-d", "--file", "Procfile")
    plain.app("up", "-d", "--", "EVENTS=/dev/null", *plain.serving(3000))
    plain.path = plain.path.rename(plain.path.with_name("moved"))
    assert "its folder was moved" in plain.app("up", "-d").stderr
    plain.app("down")
    plain.app("up", "-d")
    assert ports(plain) == {"main": [3000]}
    (plain.path / "Procfile").unlink()
    assert "leave --sandbox out" in plain.app("up", "--forget-command", "--sandbox", status=2).stderr
    assert "nothing was started or stopped" in plain.app("up", "--forget-command").stderr
    plain.app("down")
    assert "has no app.toml" in plain.app("up", status=1).stderr
    assert not any(row["app"] == "moved" for row in plain.ps("--all").values())


@pytest.mark.security
def test_a_confined_worktree_has_a_command_of_its_own(worktrees, own_host, folder_on):
    main, fix = worktrees("agent")
    private = folder_on(own_host, "private")
    (private.path / ".git/worktrees/fix").mkdir(parents=True)
    private.write(".git/worktrees/fix/commondir", "../..\n")
    private.app("up", "-d", "--", *private.serving(3009))
    main.app("up", "-d", "--", *main.serving(3000))
    confine(fix, "--as", "confined")
    assert ports(fix) == {"main": [3000]}

    inside(fix, "echo 'web: sleep 60' > Procfile; printf '[job]\\nonce = \"true\"' > app.toml")
    for words in ("-- sleep 60", "--forget-command"):
        assert "inside a sandbox" in inside(fix, f"./appswitch app up {words}", status=1)
    fix.write(".git", f"gitdir: {private.path}/.git/worktrees/fix\n")
    fix.app("down")
    assert "instead of app.toml" in fix.app("up", "-d", "--as", "confined").stderr
    assert ports(fix) == {"main": [3000]}

    fix.write(".git", f"gitdir: {main.path}/.git/worktrees/fix\n")
    assert "for this folder" in fix.app("up", "-d", "--as", "confined", "--", *fix.serving(3001)).stderr
    main.app("up", "-d")
    fix.app("up", "-d", "--as", "confined")
    assert (ports(main), ports(fix)) == ({"main": [3000]}, {"main": [3001]})
    (fix.path / "app.toml").unlink()
    fix.app("up", "-d", "--as", "confined", "--no-sandbox")
    assert ports(fix) == {"main": [3000]}
