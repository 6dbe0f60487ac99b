"""What is remembered of a cluster."""

import asyncio
import json
import os
from dataclasses import replace
from ipaddress import IPv4Network
from pathlib import Path
from types import SimpleNamespace

import pytest

from appswitch.cluster.ring import Ring
from appswitch.cluster.router import joining, membership
from appswitch.cluster.router.membership import Membership
from appswitch.cluster.serf import SerfSettings
from appswitch.control.errors import SwitchError
from appswitch.switch import address_range
from appswitch.switch.settings.cluster import resolve_membership
from appswitch.switch.settings.spec import ClusterSpec

SERF = SerfSettings(bytes(16), (bytes(32), bytes(16)), 7947, (("10.0.0.9", 7946),))
NEW = Membership("a", "c1", Ring.initial(bytes(32)).add(bytes(16)), port_range=(1, 2), seeds=(("10.0.0.1", 7942),))
NEW = replace(NEW, serf=SERF)


def test_membership_round_trips() -> None:
    assert Membership.of(json.loads(json.dumps(NEW.document()))) == NEW


def test_a_file_of_the_first_release_is_read() -> None:
    document = {
        "name": "web1-3f2c",
        "label": "8d1f00aa",
        "ring": {"keys": [["71d841c5ce79", 0, "00" * 32]], "primary": ["71d841c5ce79", 0]},
        "interface": "eth0",
        "advertise": "",
        "port_range": None,
        "gossip_port": 7942,
        "timings": "lan",
        "seeds": [["10.0.0.2", 7942]],
        "serf": None,
    }
    found = Membership.of(document)
    assert found.ring == Ring.initial(bytes(32))
    assert (found.wear, address_range.of_cluster(found.label)) == ({}, IPv4Network("100.64.0.0/10"))
    assert document.items() <= json.loads(json.dumps(found.document())).items()


@pytest.mark.security
def test_a_file_of_another_user_does_not_choose_the_cluster(tmp_path: Path) -> None:
    path = tmp_path / "cluster.json"
    membership.save(str(path), NEW)
    assert membership.load(str(path)) == NEW
    if os.geteuid() == 0:
        os.chown(path, 12345, 12345)
    else:
        path = Path("/etc/passwd")  # root's
    damaged = tmp_path / "wrong.json"
    damaged.write_text(json.dumps(NEW.document() | {"wear": [1]}))
    with pytest.raises(SwitchError, match="remove it, and join again"):
        membership.load(str(damaged))
    with pytest.raises(SwitchError, match="belongs to another user"):
        membership.load(str(path))


def test_a_file_from_before_serf_support_is_read() -> None:
    document = NEW.document()
    del document["serf"]
    assert Membership.of(document) == replace(NEW, serf=None)


@pytest.mark.parametrize("damage", [{"gossip_port": 1e999}, {"options": {"egress": 1}}, {"serf": [1]}, {"ring": None}])
def test_a_damaged_file_says_how_to_recover(tmp_path: Path, damage: dict) -> None:
    path = tmp_path / "cluster.json"
    for text in (json.dumps(NEW.document() | damage), "\0" * 99, "[" * 100_000):
        path.write_text(text)
        with pytest.raises(SwitchError, match="is damaged: restore it"):
            membership.load(str(path))


@pytest.mark.security
def test_the_token_of_the_first_join_never_replaces_later_keys() -> None:
    request = ClusterSpec.from_request({"token": NEW.token(("127.0.0.1", 7942), []), "interface": "127.0.0.1"})
    rotated = replace(resolve_membership(request, None, lambda: "a"), ring=Ring.initial(b"k" * 32))
    assert resolve_membership(request, rotated, str).continues(rotated)
    assert not resolve_membership(request, replace(rotated, token_key=""), str).continues(rotated)


def test_reconnecting_goes_on_after_the_first_member_has_answered(monkeypatch: pytest.MonkeyPatch) -> None:
    own, *waiting = (SimpleNamespace(name=name, address=name, port=1, reachable=True) for name in "abc")
    members, attempts = [own], []

    async def join(seeds: list) -> None:
        attempts.append(sorted(address for address, _ in seeds))
        members.append(waiting.pop(0))

    monkeypatch.setattr(joining, "RETRY_INTERVAL", 0)
    node = SimpleNamespace(local=own, members=lambda: members, join=join)
    asyncio.run(joining.reconnect(node, [(name, 1) for name in "abc"], lambda: None))
    assert attempts == [["b", "c"], ["c"]]
