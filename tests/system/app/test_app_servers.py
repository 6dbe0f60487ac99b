"""The servers of a start command and of `app run`: when they count as ready, and which ports and URLs they get."""

import os
import signal
import socket

import pytest

from support.program import wait_until
from system.app.fixtures import folder_on, own_host
from system.app.folders import browse, confine, is_free

__all__ = ["folder_on", "own_host"]

pytestmark = pytest.mark.slow

#: Listens on the ports of each line that it reads from `orders`, and on no others. `0` asks the kernel for one.
#: `free` binds the number that the kernel has offered before, and `shown` prints a URL with the kernel's choice.
OBEDIENT = """
import socket
listeners = []
while True:
    words = open("orders").read().split()
    for listener in listeners:
        listener.close()
    listeners = []
    for word in words:
        if word == "free":
            with socket.create_server(("127.0.0.1", 0)) as probe:
                word = str(probe.getsockname()[1])
        listeners.append(socket.create_server(("127.0.0.1", int(word) if word.isdigit() else 0)))
        if word == "shown":
            print(f"at http://localhost:{listeners[-1].getsockname()[1]}/", flush=True)
"""


def line(folder, port):
    return " ".join(folder.serving(port))


def visit(folder, port):
    return browse(folder.switch, folder.path.name, port, folder.switch.mode.program_owner.uid)


def linked_ports(folder, part="main"):
    return sorted(int(url.rpartition(":")[2]) for url in folder.ps()[part]["links"])


def fifo(folder, name):
    os.mkfifo(folder.path / name)
    folder.switch.mode.program_owner.give(folder.path / name)
    return folder.path / name


def test_up_waits_for_a_server_and_later_for_all_that_it_had(own_host, folder_on):
    shop = folder_on(own_host, "late")
    first, second = fifo(shop, "first"), fifo(shop, "second")
    command = f"{line(shop, 5432)} & read _ <first; {line(shop, 3000)} & read _ <second; exec {line(shop, 5173)}"
    starting = shop.start("up", "-d", "--", command)
    wait_until(lambda: "still waiting for it to listen on more than a database" in starting.errors(), starting.errors)
    first.write_text("\n")
    assert (starting.wait(), starting.output().split()) == (0, ["http://late.localhost:3000"])
    second.write_text("\n")
    wait_until(lambda: linked_ports(shop) == [3000, 5173], shop.ps)

    shop.app("down")
    starting = shop.start("up", "-d")
    first.write_text("\n")
    wait_until(lambda: "port 5173, as it did before" in shop.ps()["main"]["detail"], shop.ps)
    second.write_text("\n")
    assert starting.wait() == 0
    assert visit(shop, 5173) == (200, "late/main#1")


@pytest.mark.extended
def test_a_command_without_its_ports_counts_as_running_and_is_remembered(own_host, folder_on):
    shop = folder_on(own_host, "quiet")
    gate = fifo(shop, "gate")
    started = shop.app("up", "-d", "--", f"read _ <gate; exec {line(shop, 3000)}")
    assert "running, but after 30s it has yet to listen" in started.stderr
    assert shop.ps()["main"]["state"] == "running"
    assert "read _ <gate" in shop.app("config").stdout
    gate.write_text("\n")
    assert shop.wait_state("main", "ready")["links"] == ["http://quiet.localhost:3000"]


def test_only_the_servers_present_ports_have_urls(own_host, folder_on, python):
    shop = folder_on(own_host, "ports")
    shop.write("obedient.py", OBEDIENT)
    orders = fifo(shop, "orders")
    starting = shop.start("up", "-d", "--", python, "-S", "obedient.py")
    orders.write_text("0 free 54321 5432 9229")
    assert (starting.wait(), starting.output().split()) == (0, ["http://ports.localhost:54321"])

    orders.write_text(" ".join(map(str, range(9000, 9033))))
    warning = "port 9032 is not open to browsers, because a part has at most 32 URLs"
    wait_until(lambda: warning in shop.app("logs").stdout, shop.ps)
    assert is_free(own_host, 54321)
    orders.write_text("9100 shown 0")
    wait_until(lambda: len(linked_ports(shop)) == 2 and 9100 in linked_ports(shop), shop.ps)
    assert [is_free(own_host, port) for port in (9000, 9031, 9100)] == [True, True, False]


@pytest.mark.parametrize("is_confined", [False, pytest.param(True, marks=pytest.mark.extended)])
def test_a_server_that_detaches_keeps_its_part(own_host, folder_on, is_confined):
    shop = folder_on(own_host, f"detached{is_confined:d}")
    command = ["--", "sh", "-c", f"setsid -f sh -c 'sleep 1.5; echo $$ >pid; exec {line(shop, 4321)}' >/dev/null 2>&1"]
    started = confine(shop, *command) if is_confined else shop.app("up", "-d", *command)
    assert started.stdout.split() == [f"http://{shop.path.name}.localhost:4321"]
    assert visit(shop, 4321)[0] == 200
    assert shop.ps()["main"]["state"] == "ready"
    shop.app("down")
    assert shop.events("stopped") == ["main"]
    shop.wait_nothing_left()
    if not is_confined:
        shop.app("up", "-d")
        os.kill(int((shop.path / "pid").read_text()), signal.SIGKILL)
        assert "in the background has exited" in shop.wait_state("main", "failed")["detail"]


def test_a_helper_does_not_stand_in_for_a_server_that_has_exited(own_host, folder_on):
    text = '[web]\nrun = "SERVE 3001 & SERVE 3000 & echo $! >pid; wait $!"\nready = 3001\nrestart = "no"\n'
    shop = folder_on(own_host, "helper", text)
    shop.app("up", "-d")
    wait_until(lambda: shop.ps()["web"]["ports"] == [3000, 3001], shop.ps)
    shop.app("up", "-d")  # makes the runner look at the ports
    os.kill(int((shop.path / "pid").read_text()), signal.SIGTERM)
    assert "in the background, which was stopped" in shop.wait_state("web", "failed")["detail"]


@pytest.mark.security
def test_a_server_under_app_run_has_a_row_and_a_url_for_its_user(own_host, folder_on):
    shop = folder_on(own_host, "second", '[db]\nrun = "SERVE 5432"\nready = 5432\n')
    shop.app("up", "-d")
    server = shop.start("run", "--", *shop.serving(6006), env={"APPSWITCH_INSTANCE": "1"})
    name = f"run:{server.pid}"
    wait_until(lambda: shop.ps().get(name, {}).get("links"), shop.ps)
    row = shop.ps()[name]
    assert (row["state"], row["ports"], row["links"]) == ("running", [6006], ["http://second.localhost:6006"])
    assert row["detail"].endswith("serve 6006")
    assert visit(shop, 6006) == (200, "second/?#1")
    assert browse(own_host, "second", 6006, own_host.mode.program_owner.uid + 1)[0] == 404
    assert f"a server of `app run` keeps running (pid {server.pid})" in shop.app("down").stderr
    shop.app("up", "-d")
    server.stop()
    wait_until(lambda: list(shop.ps()) == ["db"] and is_free(own_host, 6006), shop.ps)


@pytest.mark.security
def test_a_confined_command_opens_no_port_that_its_copy_could_not(own_host, folder_on):
    shop = folder_on(own_host, "confined", '[web]\nrun = "SERVE 8000"\nopen = 8000\n')
    confine(shop)
    server = shop.start("run", "--", *shop.serving(6006))
    wait_until(lambda: f"run:{server.pid}" in shop.ps(), shop.ps)
    shop.app("restart", "web")  # the runner has looked at all ports by the time that this returns
    assert (shop.ps()[f"run:{server.pid}"]["links"], is_free(own_host, 6006)) == ([], True)


@pytest.mark.security
def test_expose_leads_other_machines_to_the_focus_and_is_not_remembered(own_host, folder_on):
    shop, other = folder_on(own_host, "phone"), folder_on(own_host, "tablet")

    def from_outside():
        with socket.socket() as sock:
            if sock.connect_ex((own_host.address, 8081)):
                return "refused"
            sock.sendall(b"GET / HTTP/1.0\r\n\r\n")
            return sock.makefile().read().rpartition("\n")[2]

    started = shop.app("up", "-d", "--expose", "8081", "--", *shop.serving("0.0.0.0:8081"))
    assert f"other machines reach it at http://{own_host.address}:8081" in started.stderr
    assert (own_host.namespace.call(from_outside), visit(shop, 8081)[0]) == ("phone/main#1", 200)
    second = other.app("up", "-d", "--expose", "8081", "--", *other.serving("0.0.0.0:8081"))
    assert "leads to phone: `appswitch app focus` moves it" in second.stderr
    other.app("focus")
    assert own_host.namespace.call(from_outside) == "tablet/main#1"

    other.app("down")
    shop.app("up", "-d")
    assert (own_host.namespace.call(from_outside), visit(shop, 8081)[0]) == ("refused", 200)
    assert "--expose takes" in shop.app("up", "-d", "--expose", "phone", status=1).stderr
    shop.write("app.toml", '[web]\nrun = "SERVE 8000"')
    assert "the key `expose`" in shop.app("up", "-d", "--expose", "8000", status=1).stderr
