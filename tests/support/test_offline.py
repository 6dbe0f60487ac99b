"""The suite's network has no way out. These tests only look at it: they send nothing, even if it has one."""

import json
import os
import subprocess
from typing import Any

import pytest

from support.needs import need
from support.offline import host_network

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def _needs_a_namespace() -> None:
    """Ask the machine, not the suite, so that a fault in the suite's set-up cannot skip these tests."""
    if os.geteuid() != 0 or subprocess.run([need("unshare"), "--net", "true"], check=False).returncode != 0:
        pytest.skip("this user cannot make a network namespace for the suite")


def ip(*words: str) -> list[dict[str, Any]]:
    return json.loads(subprocess.check_output([need("ip"), "-json", "-details", *words]))


def namespace_of_a_child() -> str:
    return subprocess.check_output(["readlink", "/proc/self/ns/net"], text=True)


def test_the_default_routes_end_in_the_suites_own_namespace() -> None:
    [device] = {route["dev"] for family in ("-4", "-6") for route in ip(family, "route", "show", "default")}
    [link] = ip("link", "show", device)
    assert link.get("linkinfo", {}).get("info_kind") == "veth"
    assert "link_netnsid" not in link
    [peer] = ip("link", "show", link["link"])
    assert "master" not in peer


def test_an_installer_gets_the_machines_network_and_the_test_does_not_keep_it() -> None:
    suite = namespace_of_a_child()
    with host_network():
        assert namespace_of_a_child() != suite
    assert namespace_of_a_child() == suite
    with pytest.raises(subprocess.CalledProcessError), host_network():
        subprocess.run(["false"], check=True)
    assert namespace_of_a_child() == suite
