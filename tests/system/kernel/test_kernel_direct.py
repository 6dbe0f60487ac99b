"""A trapped client connects straight to a listener of the kernel generator, and sees the same as on the fallback."""

import json
import os
import signal
from contextlib import closing
from pathlib import Path

import pytest

from appswitch.linux.isolation import landlock
from appswitch.trap.options import may_dial_gates
from support import modes
from support.hosts import Hosts
from support.program import wait_until
from system.kernel.using import await_flow, need_hooks, real_port, transport

pytestmark = [
    pytest.mark.slow,
    pytest.mark.same_without_core,
    pytest.mark.skipif(landlock.abi() < landlock.NETWORK_ABI, reason="direct connections need Landlock for TCP"),
]

CLIENT = Path(__file__).with_name("src") / "direct_client.py"
DIRECT_SCENES = ["plain", "ipv6", "with_options", "registered", "duplicated"]
SCENES = [*DIRECT_SCENES, "shared", "bound"]
ANSWER = "with take(web)[0] as sock: sock.sendall(f'{json.dumps(story(sock))}\\n{read_all(sock)}'.encode())"


@pytest.fixture(scope="module")
def host_without(appswitch_command):
    """Returns a host whose switch has this value of APPSWITCH_WITHOUT."""
    need_hooks()
    started = {}
    with closing(Hosts(4, appswitch_command)) as lab:

        def get(without):
            if without not in started:
                started[without] = lab[len(started)]
                started[without].up("--socket-mode", "0666", "--workers", "2", env={"APPSWITCH_WITHOUT": without})
            wait_until(lambda: not started[without].ask("ps"), lambda: "the earlier programs to be forgotten")
            return started[without]

        yield get


@pytest.fixture(params=["", "core"], ids=["core", "python"])
def host(request, host_without):
    return host_without(request.param)


def links(host):
    return list((host.run_dir / "state").glob("gate-*"))


def test_results_equal_those_of_the_fallback(host_without, kernel_on, python):
    def run_scenes(host, direct, options=()):
        server = kernel_on(host, "web", ip="10.9.0.1")
        server("import json; web = listen(80, '::', only6=0)")
        before = host.counters()
        client = host.run([python, str(CLIENT), *SCENES], ip="10.9.0.2", options=options)
        for _ in SCENES:
            server(ANSWER)
        assert client.wait() == 0, client
        assert not server("bool(select.select([web], [], [], 0)[0])"), "the server has got a spare connection"
        wait_until(lambda: host.counters()["fallback"] - before["fallback"] == len(SCENES) - direct, host.describe)
        assert host.counters()["kernel"] - before["kernel"] == direct
        server.close()
        wait_until(lambda: not links(host), lambda: "the link's removal")
        return json.loads(client.output())

    expected = run_scenes(host_without("kernel-direct"), 0)
    assert run_scenes(host_without(""), len(DIRECT_SCENES)) == expected
    assert run_scenes(host_without("core"), len(DIRECT_SCENES)) == expected
    assert run_scenes(host_without(""), len(DIRECT_SCENES), ["--generator", "ptrace"]) == expected


@pytest.mark.extended
def test_full_queues_deferred_accepts_and_closed_listeners(host, kernel_on, actor_on):
    server = kernel_on(host, "web")
    user = modes.MODES[2].program_owner
    client = actor_on(host, options=["--user", f"{user.uid}:{user.gid}"])
    server("web = listen(80, backlog=0)")
    client("socks = [call('web', 80) for _ in range(2)]; socks[0].send(b'0'); socks[1].send(b'1')")
    rows = host.cli("ps", "--connections", "-o", "json")
    assert sorted(row["transport"] for row in rows if row["side"] == "client") == ["kernel", "tcp"]
    assert server("[take(web)[0].recv(1).decode() for _ in range(2)]") == ["0", "1"]
    assert client("os.fstat(socks[0].fileno()).st_uid == os.getuid() != 0")

    server("deferring = listen(81); deferring.setsockopt(IPPROTO_TCP, TCP_DEFER_ACCEPT, 60)")
    client("sock = call('web', 81); sock.send(b'?')")
    assert server("story(taken := take(deferring)[0])") == client("story(sock)")[::-1]
    await_flow(host, port=81, transport="kernel")

    server("web.close()")
    wait_until(lambda: client("outcome('web', 80)") == "ECONNREFUSED", host.describe)


@pytest.mark.parametrize(("key", "expected"), [("", "kernel"), ("transport = 'tcp'", "fallback")])
def test_a_part_connects_directly_unless_it_asks_for_tcp(host_without, kernel_on, key, expected):
    host, name = host_without(""), f"for-{expected}"
    kernel_on(host, name)("web = listen(80)")
    (file := host.work / "app.toml").write_text(
        f"name = 'shop'\n[client]\nonce = 'bash -c \": </dev/tcp/{name}/80\"'\n{key}"
    )
    try:
        host.cli("app", "up", "-d", "--file", str(file))
    finally:
        host.cli("app", "down", "--file", str(file))
    await_flow(host, service=name, transport=expected)


@pytest.mark.security
def test_restricted_clients_get_no_socket_of_the_host(host, kernel_on, actor_on):
    assert not may_dial_gates("auto", "allow", has_allow_list=False, is_sandboxed=True)
    kernel_on(host, "web")("web = listen(80)")
    assert transport(host, actor_on(host), "web") == "kernel"
    assert actor_on(host, tags=["group=other"])("outcome('web', 80)") == "EACCES"
    for options in (["--egress", "deny"], ["--egress-allow", "example.org"], ["--transport", "tcp"]):
        assert transport(host, actor_on(host, options=options), "web") == "tcp"


@pytest.mark.security
def test_without_landlock_no_client_gets_a_socket_of_the_host(host_without, kernel_on, actor_on):
    host = host_without("landlock")
    kernel_on(host, "web")("web = listen(80)")
    assert transport(host, actor_on(host), "web") == "tcp"


@pytest.mark.security
def test_a_stale_link_does_not_lead_to_the_next_owner_of_its_port(host, kernel_on, actor_on):
    server = kernel_on(host, "web")
    server("greet(listen(80), 'right')")
    [link] = links(host)
    server("other = listen(81); greet(other, 'wrong')")
    arrivals, gates, _, gate = os.readlink(link).split()
    link.unlink()
    link.symlink_to(f"{arrivals} {gates} {real_port(host, server, 'other')} {gate}")
    assert actor_on(host)("outcome('web', 80)") == "right"


@pytest.mark.extended
def test_new_workers_keep_connections_and_add_the_links_that_a_release_lacks(host_without, kernel_on, actor_on):
    host = host_without("")
    server = kernel_on(host, "web")
    client = actor_on(host)
    server("web = listen(80)")
    client("sock = call('web', 80)")
    [link] = links(host)
    link.unlink()
    for row in host.ask("status")["processes"]:
        if row["role"].startswith("worker"):
            os.kill(row["pid"], signal.SIGTERM)
    wait_until(lambda: links(host), host.describe)
    assert server("story(taken := take(web)[0])") == client("story(sock)")[::-1]
    assert transport(host, client, "web") == "kernel"
