"""Restarts under load: no request fails, an open connection stays, and connections become direct again."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import groupby

import pytest

from external.kubelets.lab import API_SERVER, Lab
from external.kubelets.node import TIMEOUT, Node
from external.kubelets.workloads import LOAD, Load, Namespace, container
from support.program import wait_until

#: Sends what is appended to /tmp/in over one connection, and writes the echo to /tmp/out.
KEPT = "touch /tmp/in; until [ -s /tmp/in ]; do sleep 0.1; done; tail -f /tmp/in | nc echo 80 >/tmp/out & "


@pytest.fixture(scope="module")
def shop(lab: Lab) -> Iterator[Namespace]:
    with Namespace(lab) as space:
        space.pod("web-near", container("serve web"))
        space.pod("web-far", container("serve web"), nodeName="n2")
        space.pod("echo", container("nc -ll -p 80 -e cat & wait"))
        space.pod("client", container(f"({KEPT}) & {LOAD}"))
        cluster_ip = space.service("web")
        space.service("echo")
        space.ready()
        # Direct connections work without kube-proxy's rules and with one server, but the fallback needs all of them.
        for address in (space.address("web-near"), space.address("web-far"), cluster_ip):
            lab.nodes[0].until(f"curl -fsS --noproxy '*' --max-time 5 http://{address}/")
        space.until("exec client -- sh -c 'echo up | nc echo 80 | grep up'")
        yield space


def await_path(space: Namespace, *, direct: bool) -> None:
    """Until the client's latest requests have all taken this path. It needs no API server."""

    def arrived() -> bool:
        last = [flow for flow in space.flows("client") if flow["port"] == 80][-10:]
        return sum(flow["transport"] != "egress" if direct else flow["service"] is None for flow in last) == 10

    wait_until(arrived, lambda: f"direct={direct}: {space.flows('client')[-3:]}", TIMEOUT)


@contextmanager
def unnoticed(space: Namespace) -> Iterator[None]:
    def echo() -> None:
        space.sh("client", "echo word >>/tmp/in")
        space.until("exec client -- cmp /tmp/in /tmp/out")

    with Load(space, "client", "web") as load:
        await_path(space, direct=True)
        echo()
        yield
        space.until("exec client -- true")
        load.await_more()
        await_path(space, direct=True)
        echo()
    assert [(answer, len(list(run))) for answer, run in groupby(load.answers)] == [("web", len(load.answers))]


def supervisor(node: Node) -> int:
    processes = json.loads(node.until("appswitch status -o json"))["processes"]
    return next(each["pid"] for each in processes if each["role"] == "supervisor")


def agent(node: Node) -> str:
    return node.until("ps -eo pid,args | awk '/bin\\/appswitch kubernetes agent/ { print $1 }' | grep .")


def test_the_api_server_restarts(lab: Lab, shop: Namespace) -> None:
    with unnoticed(shop):
        lab.control.stop("kube-apiserver")
        try:
            await_path(shop, direct=False)
        finally:
            lab.control.start(API_SERVER)


def test_the_api_server_goes_silent(lab: Lab, shop: Namespace) -> None:
    rule = "OUTPUT -p tcp --dport 6443 -j DROP"
    with unnoticed(shop):
        lab.nodes[0].sh(f"iptables -I {rule}")
        try:
            await_path(shop, direct=False)
        finally:
            lab.nodes[0].sh(f"iptables -D {rule}")


def test_the_agent_hangs_and_is_killed(lab: Lab, shop: Namespace) -> None:
    node = lab.nodes[0]
    with unnoticed(shop):
        pid = agent(node)
        node.sh(f"kill -STOP {pid}")
        try:
            await_path(shop, direct=False)
        finally:
            node.sh(f"kill -KILL {pid}")


def test_a_restart_of_the_daemon_set_restarts_nothing_on_the_node(lab: Lab, shop: Namespace) -> None:
    def processes() -> list[object]:
        return [(supervisor(node), node.sh("pidof containerd")) for node in lab.nodes]

    before = processes()
    with unnoticed(shop):
        lab.kubectl("-n appswitch rollout restart daemonset/appswitch")
        lab.await_agents()
    assert processes() == before


def test_a_new_release_upgrades_the_switch(lab: Lab, shop: Namespace) -> None:
    node = lab.nodes[0]
    before, containerd = supervisor(node), node.sh("pidof containerd")
    node.sh("cd /opt/appswitch; mkdir releases/older releases/old; ln -sfn $PWD/releases/old current")
    node.sh("ln -s /opt/appswitch/releases/[0-9]*/bin /opt/appswitch/current/")
    with unnoticed(shop):
        lab.kubectl("-n appswitch rollout restart daemonset/appswitch")
        lab.await_agents()
    assert supervisor(node) != before
    assert node.sh("pidof containerd") == containerd
    node.until("test ! -e /opt/appswitch/releases/older -a -e /opt/appswitch/releases/old")


def test_the_supervisor_is_killed(lab: Lab, shop: Namespace) -> None:
    """Connects that are under way at that moment may fail, so this is not checked under load."""
    node = lab.nodes[0]
    before = supervisor(node)
    node.sh(f"kill -KILL {before}")
    wait_until(lambda: supervisor(node) != before, node.logs, TIMEOUT)
    with unnoticed(shop):
        pass


def test_the_agent_finds_a_switch_that_was_taken_down_and_started_again(lab: Lab, shop: Namespace) -> None:
    node = lab.nodes[1]
    shop.kubectl("delete pod web-far")  # without programs, the run directory is removed
    node.until("appswitch down")
    node.sh("appswitch up")
    node.until("grep 'the node agent has synced' /run/appswitch/switch.log")
    lab.nodes[0].until("test $(appswitch members | grep -cw alive) = 2")
