"""Injected faults under root's switch: with another host, the kernel generator, offloaded UDP, and other users."""

import os
import signal

import pytest

from appswitch.control.requests import ClearFaults
from support import modes
from support.constants import environment_with
from support.program import wait_until
from system.faults.injecting import REFUSED, add, await_hits, check_health_command, clear
from system.grants.world import GIT4, world
from system.kernel.using import KERNEL, need_hooks

pytestmark = [pytest.mark.slow, pytest.mark.not_in("user", reason="tests root's switch, with eBPF and other users")]

RESET = {"ECONNRESET", "EPIPE"}


@pytest.fixture(scope="module")
def lab(appswitch_command):
    with world(appswitch_command, 2) as internet:
        internet.up()
        yield internet


@pytest.mark.extended
@pytest.mark.also_secure
def test_a_service_on_another_host(lab, program_on):
    here, there = lab
    db, web, neighbour = program_on(there, "db"), program_on(here, "web"), program_on(there, "web")
    db("serve(80)")
    here.wait_service("db", count=2)
    web("DB = gethostbyname('db'); sock = call(DB, 80); datagrams = conversation(DB, 80)")
    assert web("round_trip(sock), round_trip(datagrams), attempt(DB, 80)") == ["ok"] * 3
    assert add(here, "db", cut=True)["warnings"] == ["clients on other hosts are not affected: add the fault there too"]
    assert web("round_trip(sock), round_trip(datagrams), attempt(DB, 80)") == ["ECONNRESET", REFUSED, REFUSED]
    assert (neighbour("attempt('db', 80)"), clear(here)) == ("ok", [3])
    for host, client in ((here, web), (there, neighbour)):
        add(host, "db", "hang")
        client("sock, _ = begin_call(gethostbyname('db'), 80)")
        assert (client("is_silent(sock)"), clear(host), client("finish(sock)")) == (True, [1], "ok")
    assert "no program absent runs on this host" in add(here, "db", client="absent")["warnings"][0]
    clear(here)


@pytest.mark.extended
def test_an_offloaded_conversation_meets_a_new_fault(lab, program_on):
    host = lab[0]
    program_on(host, "metrics")("serve(80, '0.0.0.0')")
    client = program_on(host, "sender")
    client("sock = conversation(gethostbyname('metrics'), 80)")
    wait_until(lambda: client("[round_trip(sock) for _ in range(500)]") and host.counters()["offloaded"], host.describe)
    add(host, "metrics")
    assert (client("round_trip(sock)"), clear(host), client("round_trip(sock)")) == (REFUSED, [1], "ok")


@pytest.mark.extended
def test_the_kernel_generator_leaves_faulted_connects_to_a_worker(lab, program_on):
    need_hooks()
    host = lab[0]
    cache, client = program_on(host, "cache", *KERNEL), program_on(host, "hooked", *KERNEL)
    cache("accepted = serve(80)")
    client("sock = call('cache', 80); round_trip(sock)")
    fault = add(host, "cache:80", cut=True, first=2)
    assert "with the kernel generator (cache, hooked), connect() succeeds at once" in fault["warnings"][-1]
    *failed, last = client("[round_trip(sock)] + [attempt('cache', 80) for _ in range(3)]")
    assert (set(failed) <= RESET, last, cache("len(accepted)"), clear(host)) == (True, "ok", 2, [3])
    add(host, "git.test")
    assert (client("attempt('git.test', 7)") in RESET, client("attempt('shared.test', 7)")) == (True, "ok")
    assert clear(host) == [1]
    add(host, "cache", "hang")
    client("call('cache', 80).close()")
    client.begin("attempt('cache', 80)")
    await_hits(host, 2)
    assert (client.still_busy(0.1), clear(host), client.end(), cache("len(accepted)")) == (True, [2], "ok", 3)

    def is_direct():
        before = host.counters()["fallback"]
        return client(f"attempt('cache', 80), attempt({GIT4!r}, 7)") and host.counters()["fallback"] == before

    add(host, "cache", seconds=0.2)
    wait_until(lambda: is_direct() and client("attempt('cache', 80)") == "ok", host.describe)


@pytest.mark.extended
def test_an_upgrade_leaves_each_suspended_connect_with_its_own_fault(lab, program_on):
    need_hooks()
    host = lab[0]
    program_on(host, "queue")("serve(80)")
    trapped, hooked = program_on(host, "trapped"), program_on(host, "hooked", *KERNEL)
    for name, hits in [("first", 2), ("second", 4)]:
        last_fault = add(host, "queue", "hang", first=2)
        for client in (trapped, hooked):
            client(f"{name}, _ = begin_call(gethostbyname('queue'), 80)")
        await_hits(host, hits)
    host.up("--upgrade")
    host.request(ClearFaults(ids=[last_fault["id"]]))
    assert (trapped("finish(second), is_silent(first)"), hooked("finish(second)")) == (["ok", True], "ok")

    # A crash loses the connection of the kernel generator, which must not look like the server's close.
    for process in host.ask("status")["processes"]:
        if process["role"].startswith("worker"):
            os.kill(process["pid"], signal.SIGKILL)
    assert hooked("first.settimeout(60) or outcome_of(lambda: len(first.recv(1)))") == "ECONNRESET"
    assert (clear(host), trapped("finish(first)")) == ([2], "ok")


@pytest.mark.extended
def test_a_health_command_meets_no_fault_under_the_kernel_generator(lab, program_on):
    need_hooks()
    check_health_command(lab[0], program_on, *KERNEL)


@pytest.mark.extended
def test_connects_to_a_url_that_are_released_together_all_arrive(hosts, program_on, tmp_path):
    [host] = hosts(1)
    lowered = {
        "features.apps.worker.program_urls.MAX_RETAINED": 2,
        "features.apps.worker.waiting_clients.MAX_READING": 2,
        "features.apps.worker.program_urls.TIMEOUT": 600,
    }
    host.up("--workers", "1", env=environment_with(tmp_path, lowered))
    program_on(host, "site", "--open=8000")("serve(8000)")
    client = program_on(host, "client")
    add(host, "localhost:8000", "hang")
    client("gethostbyname('site.localhost')")
    client("silent, *socks = [begin_call('127.0.0.1', 8000)[0] for _ in range(5)]")
    assert clear(host) == [5]
    client("for sock in (silent, *socks): select.select([], [sock], [], 60); pending_error(sock); sock.settimeout(60)")
    request = b"GET / HTTP/1.1\r\nHost: site.localhost\r\n\r\n"
    assert client(f"[sock.send({request}) and sock.recv(3).decode() for sock in socks]") == ["GET"] * 4
    client("silent.shutdown(SHUT_WR)")
    assert client("outcome_of(lambda: len(silent.recv(1)))") == "ECONNRESET", "it has reached no server"


@pytest.mark.security
def test_other_users_may_only_list_and_a_restart_ends_all_faults(hosts):
    [host] = hosts(1, mode=modes.MODES[2])
    host.up()
    add(host, "db")
    user = host.mode.program_owner
    for words in (["add", "--to=db", "--hang"], ["clear"]):
        assert "only root and the switch's user" in host.control("fault", *words, user=user, status=1).stderr
    assert len(host.cli("fault", "list", "-o", "json", user=user)) == 1
    host.run(["sleep", "600"], name="db")
    wait_until(lambda: host.ask("ps"), host.describe)
    host.control("down", "--force", status=0)
    host.up()
    assert (len(host.ask("ps")), host.ask("status")["injected_faults"]) == (1, [])
