"""What a new container shares with the running ones of its engine namespace."""

from typing import Any

import pytest

from appswitch.features.containers.runtime.sharing import may_share, may_use_guard
from appswitch.model.address import pack
from appswitch.model.containers.container import Container
from appswitch.model.identity import Identity

RUNNING = Container("a", "", "", ["80/tcp"], engine_namespace=7, private=True, guarded=True)
IDENTITY = Identity("web", pack("100.64.0.9"), (("group", "1"), ("k8s.namespace", "shop")), 0, True, True)
REQUEST = {"name": "web", "tags": ["group=1"]}


def test_a_sibling_with_the_same_identity_shares() -> None:
    assert may_share(REQUEST, RUNNING._replace(id="b"), IDENTITY, RUNNING)


@pytest.mark.parametrize(
    ("request_", "fields"),
    [
        ({"name": "other"}, {}),
        ({"tags": []}, {}),
        ({"tags": ["group=1", "group=2"]}, {}),
        ({}, {"engine_namespace": 8}),
        ({}, {"ports": None}),
        ({}, {"private": False}),
    ],
)
def test_any_difference_keeps_it_apart(request_: dict[str, Any], fields: dict[str, Any]) -> None:
    assert not may_share(REQUEST | request_, RUNNING._replace(**fields), IDENTITY, RUNNING)


def test_landlock_stays_beside_landlock_and_with_keys_among_the_hosts_processes() -> None:
    old = RUNNING._replace(guarded=False)
    assert may_use_guard(RUNNING, [RUNNING, old._replace(engine_namespace=8)], sees_host_processes=False)
    assert not may_use_guard(RUNNING, [old], sees_host_processes=False)
    assert not may_use_guard(RUNNING, [], sees_host_processes=True)
    assert may_use_guard(RUNNING._replace(plain=True), [], sees_host_processes=True)
