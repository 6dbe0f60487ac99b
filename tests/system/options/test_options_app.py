"""Options of `appswitch app` have their effect."""

import base64
import shutil

import pytest

from system.forward.machine import connect, listen

pytestmark = pytest.mark.slow

#: This part ignores SIGTERM for an hour, so only a command's own timeout ends it sooner.
STUBBORN = '[web]\nrun = "SERVE 80"\nstop-timeout = "1h"\nenv = { LINGER = "3600" }'


def test_env_file_replaces_dot_env(own_host, folder_on):
    shop = folder_on(own_host, "env", '[web]\nrun = "echo $COLOR >color; exec SERVE 80"')
    for name in ("red", "green", "blue"):
        shop.write(f"{name}.env", f"COLOR={name}")
    shop.write(".env", "COLOR=default")
    shop.app("up", "-d", "--env-file", "red.env")
    assert (shop.path / "color").read_text() == "red\n"
    shop.app("restart", "--env-file", "green.env")
    assert (shop.path / "color").read_text() == "green\n"
    assert shop.app("run", "--env-file", "blue.env", "--", "printenv", "COLOR").stdout == "blue\n"
    assert shop.app("exec", "--env-file", "blue.env", "web", "--", "printenv", "COLOR").stdout == "blue\n"
    shop.app("export", "systemd", "--to", "units", "--env-file", "blue.env")
    assert f"--env-file={shop.path}/blue.env" in (shop.path / "units/env-web.service").read_text()


def test_check_lists_the_parts_and_reads_the_env_file(own_host, folder_on):
    shop = folder_on(own_host, "check", '[web]\nrun = "SERVE 80"')
    shop.write(".env", "not a variable\n'")
    shop.write("good.env", "A=1")
    assert ".env" in shop.app("check").stderr
    done = shop.app("check", "--env-file", "good.env")
    assert ("web" in done.stdout, done.stderr, shop.events()) == (True, "", [])


def test_file_and_as_choose_a_copy_and_all_means_every_copy(own_host, folder_on):
    shop = folder_on(own_host, "chosen", '[web]\nrun = "SERVE 80"')
    mail = folder_on(own_host, "mail", '[smtp]\nrun = "SERVE 25"')
    shop.app("up", "-d")
    shop.app("up", "-d", "--file", str(mail.path), "--as", "post")
    assert list(shop.ps()) == ["web"]
    assert {part: row["app"] for part, row in shop.ps("--all").items()} == {"web": "chosen", "smtp": "post"}
    shop.app("down", "--all")
    assert sorted(shop.events("stopped")) == ["smtp", "web"]


def test_logs_are_cut_and_followed(own_host, folder_on):
    first, second = (f"until test -e {name}; do sleep 0.1; done" for name in ("first", "second"))
    script = f"{first}; echo one; echo two; {second}; echo three; exec SERVE 80"
    # It is ready at once, because notices about a slow start would join the log.
    shop = folder_on(own_host, "logs", f'[web]\nrun = "{script}"\nready = "start"')
    shop.app("up", "-d")
    follower = shop.start("logs", "--follow")
    follower.wait_output("ready")  # or that notice could become the last line
    shop.write("first", "")
    follower.wait_output("two")
    assert shop.app("logs", "--tail", "1").stdout == "web | two\n"
    shop.write("second", "")
    follower.wait_output("three")


def test_timeout_ends_the_wait_for_readiness(own_host, folder_on):
    shop = folder_on(own_host, "late", '[web]\nrun = "SERVE 80"\nready = 80\nenv = { GATE = "gate" }')
    assert "not ready" in shop.app("run", "--timeout", "0.2", "--", "true", status=125).stderr
    assert "not ready" in shop.app("up", "-d", "--timeout", "0.2", status=1).stderr
    assert "not ready" in shop.app("restart", "--timeout", "0.2", status=1).stderr


def test_timeout_ends_the_wait_for_a_parts_exit(own_host, folder_on):
    kept, gone = (folder_on(own_host, name, STUBBORN) for name in ("kept", "gone"))
    for folder in (kept, gone):
        folder.app("up", "-d")
    shutil.rmtree(gone.path)
    kept.app("prune", "--timeout", "0")
    assert (bool(kept.parts_left()), gone.parts_left()) == (True, [])
    kept.app("down", "--timeout", "0")
    assert not kept.parts_left()


def test_all_at_once_stops_every_instance_before_it_starts_one(own_host, folder_on):
    shop = folder_on(own_host, "together", '[web]\nrun = "SERVE 80"\ninstances = 2')
    shop.app("up", "-d")
    before = len(shop.events())
    shop.write(".env", "CHANGED=1")
    shop.app("up", "-d", "--all-at-once")
    assert shop.events()[before:][:2] == ["web stopped"] * 2
    assert shop.app("exec", "--instance", "2", "web", "--", "printenv", "APPSWITCH_INSTANCE").stdout == "2\n"


def test_forget_parts_starts_all_again(own_host, folder_on):
    shop = folder_on(own_host, "parts", 'web.run = "SERVE 80"\ndb.run = "SERVE 5432"')
    shop.app("up", "-d", "--only", "web")
    assert shop.events("started") == ["web"]
    shop.app("up", "-d", "--forget-parts")
    assert shop.events("started") == ["web", "db"]


def test_host_ports_lead_to_the_machines_localhost(own_host, folder_on):
    shop = folder_on(own_host, "ports", '[web]\nrun = "SERVE 80"')
    client = "bash", "-c", ": </dev/tcp/127.0.0.1/5432"
    with listen(own_host.namespace, "127.0.0.1", 5432):
        shop.app("exec", "web", "--", *client, status=1)
        shop.app("exec", "--host-ports", "5432", "web", "--", *client)
        shop.app("run", "--host-ports", "5432", "--", *client)
        shop.app("up", "-d", "--host-ports", "5432")
        shop.app("run", "--", *client)
        shop.app("up", "-d", "--host-ports", "none")
        shop.app("run", "--", *client, status=1)


def test_the_focus_moves_localhost_to_another_copy(own_host, folder_on):
    def answer(port):
        with connect(own_host, port) as sock:
            sock.sendall(b"GET / HTTP/1.0\r\nHost: localhost\r\n\r\n")
            return sock.makefile().read().rpartition("\n")[2]

    text = 'web = { run = "SERVE 3000", open = 3000 }\ndb.run = "SERVE 5432"'
    shop, fix = (folder_on(own_host, name, text) for name in ("shop", "fix"))
    for folder in (shop, fix):
        folder.app("up", "-d")
    assert answer(3000) == "shop/web#1"
    fix.app("focus")
    assert (answer(3000), answer(5432)) == ("fix/web#1", "fix/db#1")
    shop.app("focus", "--no-forward")
    assert answer(3000) == "shop/web#1"
    with pytest.raises(ConnectionRefusedError):
        answer(5432)


@pytest.mark.security
def test_the_sandbox_gets_only_the_given_paths_and_variables(own_host, folder_on):
    shop = folder_on(own_host, "confined", '[web]\nrun = "sleep infinity"\nready = "start"')
    readable, writable, other = (folder_on(own_host, name, "", "file").path for name in ("docs", "cache", "other"))
    shop.write("secret", "hunter2")
    paths = "--read", str(readable), "--write", str(writable), "--hide", "secret"
    shop.app("up", "-d", "--sandbox", *paths, "--pass-env", "PASSED")
    checks = (
        f"test -r {readable}/file && ! touch {readable}/new && touch {writable}/new && test ! -e {other}/file"
        " && ! grep hunter2 secret && echo $PASSED $KEPT"
    )
    assert shop.app("run", "--", "sh", "-c", checks, env={"PASSED": "passed", "KEPT": "kept"}).stdout == "passed\n"
    assert (writable / "new").exists()
    shop.write("app.toml", '[web]\nrun = "sleep infinity"\nready = "start"\nexpose = "8080:80"')
    assert "--accept-changes" in shop.app("up", "-d", status=1).stderr
    shop.app("up", "-d", "--accept-changes")
    shop.app("down")
    shop.app("up", "-d", "--no-sandbox")
    shop.app("run", "--", "grep", "hunter2", "secret")


def test_the_sandbox_logs_in_to_its_proxy(own_host, folder_on):
    shop = folder_on(own_host, "proxied", '[web]\nrun = "sleep infinity"\nready = "start"')
    (password := own_host.base / "password").touch(0o600)
    password.write_text("secret")
    own_host.mode.program_owner.give(password)
    proxy = "--egress-proxy=me@127.0.0.1:3128", f"--egress-proxy-password-file={password}"
    with listen(own_host.namespace, "127.0.0.1", 3128) as listener:
        shop.app("up", "-d", "--sandbox", "--egress-allow=192.0.2.1:7", *proxy)
        shop.start("run", "--", "bash", "-c", ": </dev/tcp/192.0.2.1/7")
        with listener.accept()[0] as sock:
            request = sock.recv(999)
    assert request.startswith(b"CONNECT 192.0.2.1:7 ")
    assert b"Basic " + base64.b64encode(b"me:secret") in request
    shop.app("down")
