"""`app browse` with two machines: a laptop's browser for a copy on a server, and a copy whose parts are spread."""

import json
import re
import shlex
from contextlib import closing

import pytest

from support import modes
from support.internet import Internet
from support.program import wait_until
from support.sshd import SshServer
from system.browse.desktop import Desktop, result

pytestmark = [pytest.mark.extended, pytest.mark.starts_first]


def machines(appswitch_command, mode):
    if modes.MYSELF.uid != 0:
        pytest.skip("network namespaces for hosts need root")
    return closing(Internet(appswitch_command, 2, mode=mode))


def test_the_printed_commands_serve_a_laptop(appswitch_command, python):
    with machines(appswitch_command, modes.MODES[1]) as lab, closing(Desktop(lab, python)) as server:
        laptop = Desktop([lab[1]], python)
        server.host.up()
        ssh = SshServer(server.host, appswitch_command(server.user))
        try:
            shop = server.copy("shop", ("127.0.0.1 8000", "127.0.0.1 9000", "::1 9006"))
            shop.app("up", "-d")
            command, port = server.proxy(shop)
            wait_until(lambda: "For Firefox" in command.errors(), command.errors)
            tunnel, browser = re.findall(r"(?m)^    (.*)", command.errors())

            words = [*shlex.split(tunnel)[:-1], "plain"]  # the server's name in the laptop's settings
            laptop.host.programs.append(laptop.host.start(ssh.with_account(words, laptop.user), "ssh", modes.MYSELF))
            wait_until(lambda: laptop.get(port, "localhost:8000") == "shop", lambda: str(laptop.host.programs[-1]))
            laptop.install_real("chromium", "chromium", "--headless", "--no-sandbox")
            script = f"PATH={laptop.bin}:$PATH; {browser} --remote-debugging-port=0 http://localhost:8000/probes.html"
            laptop.host.programs.append(laptop.host.start(["sh", "-c", script], "chromium", laptop.user))
            reached = result(shop.path, "probes")
            assert [name for name in reached if reached[name] != "shop"] == ["https"]  # this copy has no such port
        finally:
            laptop.reset()
            server.reset()


def test_a_window_reaches_the_parts_on_another_host(appswitch_command, python):
    with machines(appswitch_command, modes.MODES[2]) as lab:
        lab.up()
        desktops = [Desktop([host], python) for host in lab]
        try:
            for desktop, part in zip(desktops, ("web", "api1"), strict=True):
                shop = desktop.copy("shop", ("127.0.0.1 8000", "127.0.0.1 9000"))
                shop.app("up", "-d", "--only", part)
            _, port = desktop.proxy(shop)
            wait_until(lambda: desktop.get(port, "localhost:8000") == "shop", lambda: json.dumps(shop.ps()))
        finally:
            for desktop in desktops:
                desktop.reset()
