"""An existing project under `appswitch app`: its Procfile.dev, its servers and its env files."""

import os
import socket
from functools import partial
from pathlib import Path

import pytest

from support.program import wait_until
from system.app.fixtures import folder_on, roots_host
from system.app.folders import browse

__all__ = ["folder_on", "roots_host"]

pytestmark = pytest.mark.slow


@pytest.fixture
def folder(folder_on, roots_host):
    return partial(folder_on, roots_host)


@pytest.mark.security
def test_every_server_is_opened_for_its_own_user_except_databases(folder, roots_host):
    procfile = """
        web: SERVE 3000
        vite: SERVE 5173
        taken: SERVE 4000
        cache: ./redis-server $PORT
        store: SERVE 5432
    """
    shop = folder("shop", procfile, "Procfile.dev")
    shop.write("redis-server", "#!/bin/sh\nexec SERVE $1")
    (shop.path / "redis-server").chmod(0o755)
    shop.write(".env", "ORIGIN=${APPSWITCH_URL}")
    with roots_host.namespace.call(lambda: socket.create_server(("127.0.0.1", 4000))):
        errors = shop.app("up", "-d").stderr
        other = folder("other", '[web]\nrun = "SERVE 4000"\nopen = 4000')
        assert 'choose another with open = "HOSTPORT:PORT"' in other.app("up", "-d", status=1).stderr
    assert "warning: port 4000 is not open to browsers" in errors
    assert "--open" not in errors
    assert "APPSWITCH_URL is http://shop.localhost:5000, but it listens on 3000" in errors
    links = {part: row["links"] for part, row in shop.ps().items() if row["links"]}
    assert links == {"web": ["http://shop.localhost:3000"], "vite": ["http://shop.localhost:5173"]}
    owner = roots_host.mode.program_owner.uid
    assert browse(roots_host, "shop", 5173, owner) == (200, "shop/vite#1")
    status, page = browse(roots_host, "shop", 5173, owner + 1)
    assert (status, "href" in page) == (404, False)
    assert browse(roots_host, "shop", 3000, owner + 1) == (200, "shop/web#1")
    for port in (5300, 5432):
        with pytest.raises(ConnectionRefusedError):
            browse(roots_host, "shop", port, owner)


@pytest.mark.extended
def test_a_running_copy_keeps_its_file_and_its_env_files(folder):
    shop = folder("kept", "web: echo production >seen", "Procfile")
    shop.write("Procfile.dev", "web: echo $A$DEBUG >seen; exec SERVE 3000")
    shop.write(".env", "A=shared")
    shop.write("mine", "A=mine")
    seen = shop.path / "seen"
    assert "for Procfile.dev, add --file Procfile.dev" in shop.app("check").stderr
    assert "does not exist" in shop.app("up", "--env-file", "nothing", status=1).stderr
    shop.app("up", "-d", "--file", "Procfile.dev", "--env-file", ".env,mine")
    assert "warning" not in shop.app("up", "-d", env={"OLDPWD": "/", "TERM": "other"}).stderr
    assert "warning: DEBUG changed after the start of web" in shop.app("up", "-d", env={"DEBUG": "1"}).stderr
    assert seen.read_text() == "mine\n"
    shop.app("restart", env={"DEBUG": "1"})
    assert seen.read_text() == "mine1\n"
    assert shop.app("run", "--", "printenv", "A").stdout == "mine\n"
    shop.app("run", "--env-file", "none", "--", "printenv", "A", status=1)
    shop.app("export", "systemd", "--to", "units", "--env-file", "none")
    assert "--env-file=none" in (shop.path / "units/kept-web.service").read_text()
    shop.app("down")
    assert "serving" in shop.app("logs").stdout
    shop.app("up", "-d", "--file", "Procfile.dev")
    shop.app("restart")
    assert seen.read_text() == "shared\n"
    shop.app("down")
    shop.write("Procfile.test", "other: exec SERVE 3000")
    shop.app("up", "-d", "--file", "Procfile.test")
    assert list(shop.ps()) == ["other"]
    shop.app("down")
    assert shop.app("ps", "--all", "-o", "json").stdout.strip() == "[]"


@pytest.mark.extended
def test_a_fifo_and_a_folder_for_each_copy_in_an_ascii_locale(folder):
    shop = folder("ascii", '[a]\nonce = "echo é$A >>seen"\ndir = "dätä/${APPSWITCH_APP}"')
    os.mkfifo(shop.path / ".env")
    ascii_locale = {"LC_ALL": "C", "PYTHONCOERCECLOCALE": "0"}
    for words in (["exec", "a"], ["up", "-d"], ["run", "--", "printenv", "A"]):
        command = shop.start(*words, env=ascii_locale)
        wait_until(lambda: ".env is a FIFO: waiting" in command.errors(), lambda: str(command))  # noqa: B023
        (shop.path / ".env").write_text("A=ü")
        assert command.wait() == 0, command
    assert (command.output(), (shop.path / "dätä/ascii/seen").read_text()) == ("ü\n", "éü\n" * 3)
    assert "FIFO" not in shop.app("down", "--as", "unused").stderr


TWO_PARTS = '[one]\nrun = "DEV"\nready = "listen"\ninstances = 2\n[two]\nrun = "DEV"\nready = "listen"\n'


@pytest.mark.extended
@pytest.mark.parametrize(
    ("file", "text", "ports"),
    [
        ("Procfile", "one: DEV\ntwo: DEV", {5173, 5174}),
        ("app.toml", TWO_PARTS, {5173, 5174}),
        ("app.toml", f"{TWO_PARTS}exclusive-ports = false", {5173, 5174}),
        ("app.toml", f"exclusive-ports = false\n{TWO_PARTS}", {5173}),
    ],
    ids=["procfile", "default", "one-asks", "both-ask"],
)
def test_parts_that_want_the_same_port(folder, roots_host, python, file, text, ports):
    shop = folder("rivals", text.replace("DEV", f"{python} dev.py 5173"), file)
    shop.write("dev.py", (Path(__file__).with_name("src") / "first_free_port.py").read_text())
    shop.write(".foreman", "formation: one=2,two=1")
    errors = shop.app("up", "-d").stderr
    assert {row["port"] for row in roots_host.wait_service("rivals", count=3)} == ports
    assert "share its connections" not in errors


def test_each_command_of_app_run_needs_a_port_of_its_own(folder, roots_host, python):
    shop = folder("second")
    shop.write("dev.py", (Path(__file__).with_name("src") / "first_free_port.py").read_text())
    shop.app("up", "-d", "--", python, "dev.py", "5173")
    for count in (1, 2):
        roots_host.wait_service("second", count=count)
        shop.start("run", "--", python, "dev.py", "5173")
    assert {row["port"] for row in roots_host.wait_service("second", count=3)} == {5173, 5174, 5175}
