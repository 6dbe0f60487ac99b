"""Who may use the proxy of `app browse`, what it reaches, and who sees or chooses its browser."""

import pytest

from support import modes
from support.modes import Person
from support.needs import need
from support.program import wait_until
from system.browse.desktop import desktop, own_desktop, roots_desktop

__all__ = ["desktop", "own_desktop", "roots_desktop"]

pytestmark = [pytest.mark.slow, pytest.mark.security, pytest.mark.starts_first]

PAGE = "http://localhost:8000/"
STRANGER = Person(64999, 64999)
both_switches = pytest.mark.parametrize("desktop", ["own_desktop", "roots_desktop"], indirect=True)


def test_only_its_user_may_use_the_proxy(desktop):
    shop = desktop.copy("shop")
    shop.app("up", "-d")
    command, port = desktop.proxy(shop)
    people = desktop.user, STRANGER, modes.MYSELF
    assert [desktop.get(port, PAGE, person=person) for person in people] == ["shop", "nothing", "nothing"]
    assert "admits only you" in shop.app("browse", "--proxy-only", "--any-user", status=1).stderr

    command.terminate()
    wait_until(lambda: not desktop.processes("appswitch-socks"), lambda: "the proxy to exit")
    command, same_port = desktop.proxy(shop, "--any-user")
    assert same_port == port
    assert "warning: every user of this machine can reach all that shop reaches" in command.errors()
    assert [desktop.get(port, PAGE, person=person) for person in people] == ["shop"] * 3
    assert "warning: every user" in desktop.proxy(shop)[0].errors()


@both_switches
def test_no_program_reaches_a_proxy(desktop):
    shop, fix = desktop.copy("shop"), desktop.copy("fix")
    for copy in (shop, fix):
        copy.app("up", "-d", "--host-ports", "all")
    _, port = desktop.proxy(shop, "--any-user")
    _, other_port = desktop.proxy(fix)
    hosts = "127.0.0.1", "0.0.0.0", "[::ffff:127.0.0.1]", desktop.host.address
    attempts = " ".join(f"{host}:{port}" for host in hosts)
    script = (
        f'set -f; curl -s localhost:7000; for at in {attempts}; do curl -s -x socks5h://$at {PAGE}; echo " $?"; done'
    )
    refused = ["machine", *["7"] * len(hosts)]  # the machine's other ports are within reach

    for copy in (shop, fix):
        assert copy.app("run", "--", "sh", "-c", script).stdout.split() == refused
    for options in (["--host-port", "all"], ["--host-port", f"7000,{port}", "--sandbox"]):
        assert desktop.host.check(["sh", "-c", script], options=options, cwd=fix.path).stdout.split() == refused

    # Nor does a page, in either window.
    for window in (port, other_port):
        assert desktop.get(window, "http://localhost:7000/") == "machine"
        for target in (port, other_port):
            with desktop.connect(window) as sock, sock.makefile("rb") as stream:
                sock.sendall(b"\5\1\0" + b"\5\1\0\1\x7f\0\0\1" + target.to_bytes(2))
                assert stream.read(4) == b"\5\0\5\5"


def test_no_program_of_the_kernel_generator_reaches_a_proxy(roots_desktop):
    shop = roots_desktop.copy("shop")
    try:
        shop.app("up", "-d")
        _, port = roots_desktop.proxy(shop, "--any-user")
        curl = [need("curl"), "-s", "-x", f"socks5h://127.0.0.1:{port}", PAGE]
        result = roots_desktop.host.check(curl, options=["--generator", "kernel"], user=modes.MYSELF)
        assert (result.stdout, result.stderr) == ("", "")
        assert roots_desktop.get(port, PAGE, person=modes.MYSELF) == "shop"
    finally:
        roots_desktop.reset()


@both_switches
def test_the_window_follows_the_confinement_of_its_copy(desktop):
    shop, fix = desktop.copy("shop"), desktop.copy("fix")
    shop.app("up", "-d")
    fix.app("up", "-d", "--host-ports", "7000")
    _, port = desktop.proxy(fix)
    places = PAGE, "http://shop.localhost:8000/", "allowed.example:7001", "denied.example:7001", "localhost:7000"

    def reached():
        """What the window gets from each place, which must be what `app run` gets."""
        script = f"for url in {' '.join(places)}; do curl -sf $url || printf nothing; echo; done"
        found = [desktop.get(port, place, "-f") for place in places]
        assert found == fix.app("run", "--", "sh", "-c", script).stdout.split()
        return found

    assert reached() == ["fix", "shop", "allowed", "denied", "machine"]
    with desktop.connect(port) as sock, sock.makefile("rb") as stream:
        sock.sendall(b"\5\1\0" + b"\5\1\0\3\x0edenied.example" + (7001).to_bytes(2))
        assert stream.read(12)[:4] == b"\5\0\5\0"
        fix.app("up", "-d", "--sandbox", "--egress-allow", "allowed.example:7001")
        with pytest.raises(ConnectionResetError):
            stream.read(1)
    assert reached() == ["fix", "nothing", "allowed", "nothing", "nothing"]
    fix.app("up", "-d", "--egress-allow", "denied.example:7001")  # this keeps the runner
    assert reached() == ["fix", "nothing", "nothing", "denied", "nothing"]

    fix.write("app.toml", 'egress-allow = ["allowed.example:7001"]\n[web]\nrun = "true"')
    assert desktop.get(port, "allowed.example:7001") == "nothing"
    (fix.path / "app.toml").unlink()
    fix.app("up", "-d", "--no-sandbox", "--host-ports", "none")


def test_only_an_unconfined_copy_gets_a_local_proxy_or_a_file(desktop):
    mall = desktop.copy("mall")  # the other folders have remembered host ports
    mall.app("up", "-d")
    desktop.install_fake("chromium")
    _, port = desktop.proxy(mall, env={"http_proxy": "http://127.0.0.1:7000"})  # that server answers any request
    assert [desktop.get(port, url) for url in ("http://site.example/", PAGE)] == ["machine", "mall"]

    mall.write("app.toml", 'egress-allow = ["allowed.example"]\n[web]\nrun = "sleep 600"\nready = "start"')
    mall.app("down")
    mall.app("up", "-d")
    assert [desktop.get(port, url) for url in ("http://site.example/", "localhost:7000")] == ["nothing"] * 2
    mall.app("down")
    (mall.path / "app.toml").unlink()
    mall.app("up", "-d", "--sandbox")
    assert [desktop.get(port, url) for url in ("site.example", "localhost:7000", PAGE)] == ["nothing"] * 2 + ["mall"]
    assert "mall is confined" in desktop.browse(mall, f"file://{mall.path}/serve.py", status=2).stderr


def test_a_window_never_reaches_another_copy_at_localhost(desktop):
    shop, fix = desktop.copy("shop", ("127.0.0.1 8000", "127.0.0.1 9000")), desktop.copy("fix")
    shop.app("up", "-d")
    fix.app("up", "-d", "--host-ports", "all")
    _, port = desktop.proxy(fix)
    assert desktop.get(port, "http://shop.localhost:9000/") == "shop"
    assert [desktop.get(port, url) for url in (PAGE, "http://localhost:9000/")] == ["fix", "nothing"]
    fix.app("down")
    assert desktop.get(port, PAGE) == "nothing"

    shop.app("down")
    shop.app("up", "-d", "--as", "fix")  # another folder has the copy's name now
    assert desktop.get(port, PAGE) == "nothing"
    shop.app("down")
    fix.app("up", "-d", "--host-ports", "none")
    assert desktop.get(port, PAGE) == "fix"


def test_a_confined_program_gets_no_window_and_no_dialer(desktop):
    shop = desktop.copy("shop")
    command = desktop.host._command(desktop.user)
    shop.app("up", "-d", "--sandbox", "--read", str(command))
    for words in ([], ["--proxy-only"]):
        refused = shop.app("run", "--", str(command), "app", "browse", *words, status=1)
        assert "does not work inside a sandbox" in refused.stderr
    assert desktop.processes("appswitch-socks") == []
    shop.app("up", "-d", "--no-sandbox")
    for words in (["--proxy-only"], ["--any-user"]):
        assert "a terminal outside" in shop.app("run", "--", str(command), "app", "browse", *words, status=1).stderr

    desktop.install_fake("chromium")
    shop.write("app.toml", f'egress-allow = ["allowed.example"]\n[web]\nrun = "{desktop.python} -S serve.py ::1 8000"')
    shop.app("up", "-d", env={"BROWSER": str(desktop.bin / "chromium")})
    assert "cannot control an application" in shop.app("run", "--", str(command), "app", "browse", status=1).stderr
    assert desktop.processes("appswitch-socks") == []


def test_no_sandbox_sees_a_profile(desktop):
    home, shop = desktop.host.work, desktop.copy("shop")
    shop.app("up", "-d")
    for name, comment in (
        ("firefox", "/snap/bin/firefox"),
        ("chrome", "flatpak run com.google.Chrome"),
        ("chromium", ""),
    ):
        desktop.install_fake(name, comment)
    script = "mkdir -p snap/firefox .var/app/com.google.Chrome && echo visible >note"
    assert desktop.host.start(["sh", "-c", script], "mkdir", desktop.user).wait() == 0
    look = f"cat {home}/note; find {home} -path '*shop-*'"
    script = f"echo started; until [ -e go ]; do sleep 0.1; done; {look}"
    earlier = desktop.host.run(["sh", "-c", script], options=["--sandbox", "--read", str(home)], cwd=shop.path)
    earlier.wait_output("started")

    profiles = []
    for name in ("firefox", "chrome", "chromium"):
        desktop.browse(shop, browser=name)
        arguments = desktop.fake_started()["arguments"]
        profiles.append(arguments[1] if name == "firefox" else arguments[0].removeprefix("--user-data-dir="))
    folders = "snap/firefox/common/appswitch", ".var/app/com.google.Chrome/appswitch", ".local/state/appswitch/browsers"
    assert [profile.rpartition("/shop-")[0] for profile in profiles] == [f"{home}/{folder}" for folder in folders]
    assert set(profiles) < set(desktop.host.check(["sh", "-c", look]).stdout.split())

    shop.write("go", "")
    assert (earlier.wait(), earlier.output()) == (0, "started\nvisible\n")
    for added in ([], ["--read", f"{home}/.local/state/appswitch"], ["--write", f"{home}/snap"]):
        result = desktop.host.check(
            ["sh", "-c", look], options=["--sandbox", "--read", str(home), *added], cwd=shop.path
        )
        assert result.stdout == "visible\n", result
    for profile in profiles:
        result = desktop.host.check(["true"], options=["--sandbox", "--read", profile], cwd=shop.path, status=125)
        assert "which no sandbox may see" in result.stderr


def test_no_file_of_the_project_chooses_the_browser(desktop):
    shop = desktop.copy("shop")
    desktop.install_fake("chromium")
    for name in ("chromium", "firefox"):
        shop.write(name, f"#!/bin/sh\ntouch {shop.path}/ran")
        (shop.path / name).chmod(0o755)
    shop.write(".env", f"BROWSER={shop.path}/firefox\nPATH={shop.path}:/usr/bin\n")
    shop.app("up", "-d")
    desktop.browse(shop, browser="", env={"PATH": f".::{desktop.bin}:/usr/bin:/usr/sbin"})
    assert desktop.fake_started()["arguments"][-1] == "http://localhost:8000"

    shop.app("up", "-d", "--sandbox")
    refused = desktop.browse(shop, status=1, env={"PATH": f"{shop.path}:/usr/bin:/usr/sbin"})  # as direnv sets it
    assert "which a sandbox can write" in refused.stderr
    assert not (shop.path / "ran").exists()
    shop.app("up", "-d", "--no-sandbox")


@pytest.mark.parametrize(
    ("name", "path", "policy"),
    [
        ("chromium", "chromium/policies/managed/proxy.json", {"ProxySettings": {"ProxyMode": "system"}}),
        ("firefox", "firefox/policies/policies.json", {"policies": {"Proxy": {"Mode": "system", "Locked": True}}}),
    ],
)
def test_a_policy_that_sets_the_proxy_is_refused(desktop, name, path, policy):
    shop = desktop.copy("shop")
    shop.app("up", "-d")
    desktop.install_fake(name)
    command = desktop.browse_under_policy(shop, name, path, policy)
    assert command.wait() == 1
    assert f"/etc/{path} sets Proxy" in command.errors()
