"""Each program has a MAC address, which follows from its name and its host."""

import pytest

from appswitch.linux import features


def mac(switch, *options, without=""):
    words = "run", *options, "--", "cat", "/sys/class/net/as0/address"
    return switch.control(*words, status=0, env={features.ENVIRONMENT: without} if without else {}).stdout.strip()


def test_the_address_is_local_and_stable_and_differs_by_name(shared):
    web = mac(shared, "--name=web")
    assert web.startswith("02:")
    assert {mac(shared, "--name=web", without=each) for each in (features.LAUNCHER, features.TUN)} == {web}
    assert len({web, mac(shared, "--name=db"), mac(shared, "--name=web", "--hostname=web-1")}) == 3
    assert mac(shared) == mac(shared)


@pytest.mark.extended
def test_it_differs_by_switch_and_survives_its_restart(switch, new_switch):
    other = new_switch()
    other.up()
    first = mac(switch, "--name=web")
    switch.cli("down")
    switch.up()
    assert mac(switch, "--name=web") == first != mac(other, "--name=web")
