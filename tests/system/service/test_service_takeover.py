"""A listener that is passed to another program outlives the one that created it."""

import os
import signal

import pytest

from support import modes
from support.needs import need
from support.program import wait_until
from system.service.acting import start_actor
from system.service.exposing import come, one_mode, port, until_free
from system.service.passing import await_owner, end, hand, number_of, receive, send

pytestmark = pytest.mark.slow

__all__ = ["port"]


@pytest.fixture
def switch(new_switch):
    made = new_switch()
    made.up("--workers", "2")
    return made


@pytest.mark.extended
def test_the_successor_gets_the_queue_the_rows_and_the_ports(switch, own_actor, port):
    expose = ["--expose", f"127.0.0.1:{port}:80"]
    old = own_actor("web", tags=["version=1"], options=expose)
    old("web = listen(80); web.setsockopt(IPPROTO_TCP, TCP_KEEPIDLE, 77); admin = listen(81); private = listen(82)")
    new = own_actor("web", tags=["version=2"], options=[*expose, "--weight", "3", "--generator", "ptrace"])
    hand(old, new)
    hand(old, new, "admin")
    client = own_actor()
    client("queued = call('web', 80)")
    with come(port) as outsider:
        end(switch, old)
        rows = await_owner(switch, new, (80, 81))
        assert [(row["tags"], row["weight"]) for row in rows] == [(["version=2"], 3)] * 2
        assert client("outcome('web', 82)") == "ECONNREFUSED"
        assert new("web.getsockname()") == ["0.0.0.0", 80]
        new("greet(web, 'new'); greet(admin, 'admin')")
        assert client("[read_all(queued), hear('web', 80), hear('web', 81)]") == ["new", "new", "admin"]
        assert outsider.recv(3) == b"new"
    with come(port) as outsider:
        assert outsider.recv(3) == b"new"
    assert new.errno("listen(80)") == "EADDRINUSE"
    assert new("web.getsockopt(IPPROTO_TCP, TCP_KEEPIDLE)") == 77
    end(switch, new)
    until_free(port)
    wait_until(lambda: not os.listdir(switch.run_dir / "l"), lambda: "the removal of the listeners' files")


@pytest.mark.extended
@one_mode
def test_a_healthy_successor_takes_over_at_once_and_gives_back_if_it_fails(switch, own_actor):
    old = own_actor("web")
    old("web = listen(80)")
    new = own_actor("web", options=["--health", "tcp:80"])
    hand(old, new)
    await_owner(switch, new)
    new("greet(web, 'new')")
    wait_until(lambda: switch.services("web")[0]["state"] == "up", lambda: str(switch.services()))
    end(switch, new)
    await_owner(switch, old)
    old("greet(web, 'old')")
    assert own_actor()("hear('web', 80)") == "old"


@pytest.mark.extended
@one_mode
def test_stopping_the_old_program_does_not_drain_its_successor(switch, own_actor):
    old, new = own_actor("web"), own_actor("web")
    old("web = listen(80)")
    hand(old, new)
    switch.cli("drain", "--program", str(number_of(switch, old)))
    assert await_owner(switch, new)[0]["state"] == "up"
    switch.cli("drain", "--program", str(number_of(switch, new)))
    assert await_owner(switch, new)[0]["state"] == "draining"


@pytest.mark.extended
@one_mode
@pytest.mark.parametrize("ip", [None, "10.9.0.1"])
def test_a_program_without_a_name_takes_over_from_another(switch, own_actor, ip):
    old, new = own_actor(ip=ip), own_actor(ip=ip)
    old("web = listen(80)")
    hand(old, new)
    new("greet(web, 'new')")
    end(switch, old)
    await_owner(switch, new)
    assert new("hear('localhost', 80)") == "new"


@pytest.mark.extended
@pytest.mark.parametrize("mode", modes.possible()[1:2] or modes.possible(), ids=str)
def test_a_successor_that_is_not_dumpable_is_found_after_an_upgrade(switch, own_actor):
    old, new = own_actor("web"), own_actor("web")
    old("web = listen(80)")
    hand(old, new)
    switch.cli("up", "--upgrade")
    assert new("ctypes.CDLL(None).prctl(4, 0)") == 0  # PR_SET_DUMPABLE
    end(switch, old)
    await_owner(switch, new)


@pytest.mark.extended
@one_mode
def test_a_listener_in_flight_waits_for_its_receiver(switch, own_actor):
    old, new, client = own_actor("web"), own_actor("web"), own_actor()
    old("web = listen(80)")
    send(old, new)
    client("queued = call('web', 80)")
    end(switch, old)
    receive(new)
    assert new("web.getsockname()") == ["0.0.0.0", 80]
    await_owner(switch, new)
    new("greet(web, 'new')")
    assert client("[read_all(queued), hear('web', 80)]") == ["new", "new"]


@one_mode
@pytest.mark.parametrize("workers", [1, 2])
def test_another_identity_never_serves_the_listener(new_switch, actor_file, python, workers):
    switch = new_switch()
    switch.up("--workers", str(workers))
    old, other, client = (start_actor(switch, actor_file.parent, python, name) for name in ("web", "other", None))
    old("web = listen(80)")
    hand(old, other)
    client("first = call('web', 80); second = call('web', 80)")
    assert other.errno("web.accept()") == other.errno("web.accept()") == "EPERM"
    old("take(web)[0].send(b'old')")
    assert client("first.recv(3).decode()") == "old"
    end(switch, old)
    assert client("outcome_of(lambda: read_all(second))") in ("", "ECONNRESET")
    assert other.errno("web.accept()") in ("EPERM", "EINVAL")
    assert not switch.services()
    wait_until(lambda: "has another identity" in switch.describe(), switch.describe)
    for actor in (other, client):
        actor.close()


@pytest.mark.extended
@one_mode
def test_haproxy_reloads_seamlessly_into_a_new_program(switch, own_actor, port):
    (switch.work / "lb.cfg").write_text(
        f"global\n maxconn 50\n stats socket {switch.work}/admin.sock expose-fd listeners level admin\n"
        "listen web\n mode http\n timeout client 60s\n timeout connect 60s\n timeout server 60s\n bind :80\n"
        ' http-request return status 200 content-type text/plain string "$AGE"\n'
    )

    def start(age, *more):
        command = [need("haproxy"), "-db", "-f", "lb.cfg", *more]
        return switch.run(command, name="lb", options=["--expose", f"127.0.0.1:{port}:80"], env={"AGE": age})

    client = own_actor()
    client("def get():\n with call('lb', 80) as s: s.send(b'GET / HTTP/1.0\\r\\n\\r\\n'); return read_all(s)[-3:]")
    old = start("one")
    switch.wait_service("lb", 80)
    assert client("get()") == "one"
    for age in ("two", "six"):
        new = start(age, "-x", f"{switch.work}/admin.sock")
        wait_until(lambda age=age: client("get()") == age, lambda new=new: str(new))
        old.send_signal(signal.SIGUSR1)  # as `-sf` does
        old.wait()
        wait_until(lambda: len(switch.ask("ps")) == 2, lambda: "the end of the old program")
        assert client("get()") == age
        with come(port) as outsider:
            outsider.send(b"GET / HTTP/1.0\r\n\r\n")
            assert outsider.makefile().read().endswith(age)
        old = new
