"""A host that joins an unencrypted cluster from behind NAT learns that the others cannot reach it."""

import pytest

from appswitch.model.switch_health import NOT_REACHABLE
from support import nat
from support.program import wait_until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.not_in("secure", reason="a tunnel works from behind NAT"),
    pytest.mark.not_in("ipv6", reason="the router translates IPv4"),
]


def is_unreachable(host):
    return any(problem.startswith(NOT_REACHABLE) for problem in host.ask("status")["problems"])


@pytest.mark.extended
def test_up_warns_and_status_has_the_problem_until_there_is_a_way_back(hosts):
    seed, laptop, router = hosts(3)
    nat.put_behind(router, laptop)
    seed.up("--node-interface", "eth0")
    done = laptop.control("up", *laptop.mode.up_options, "--join", seed.token(), status=0)
    assert f"{NOT_REACHABLE} at {nat.INNER_ADDRESS}" in done.stderr
    assert f"--advertise {router.address}" in done.stderr
    assert is_unreachable(laptop)
    assert not is_unreachable(seed)

    seed.namespace.ip(f"route add {nat.INNER_ADDRESS} via {router.address}")
    wait_until(lambda: not is_unreachable(laptop), laptop.describe)


def test_an_advertised_address_is_a_problem_only_while_its_port_is_not_forwarded(hosts):
    seed, laptop, router = hosts(3)
    nat.put_behind(router, laptop, forwarded_port=7000)
    router.namespace.drop("tcp dport 7001")
    seed.up("--node-interface", "eth0", "--timings", "local")
    laptop.up()
    join = ("join", seed.token(), "--timings", "local", "--advertise", router.address, "--gossip-port")
    warning = laptop.control(*join, "7001", status=0).stderr
    assert NOT_REACHABLE in warning
    assert "--advertise" not in warning
    laptop.cli("leave")
    assert not is_unreachable(laptop)

    assert laptop.control(*join, "7000", status=0).stderr == ""
    assert not is_unreachable(laptop)
    laptop.namespace.drop("tcp dport 7000", "udp dport 7000")
    wait_until(lambda: is_unreachable(laptop), laptop.describe)
