"""The names in links, and the rank of copies."""

import json
import re

import pytest

from appswitch.model.apps.focus import MAX_REMEMBERED, FocusState, RankedCopy
from appswitch.model.apps.opening import Opening
from appswitch.model.apps.url_names import assign_labels, assigned_host, localhost_url, name_for, url_label
from appswitch.model.options.exposure import PublishedSocket


def test_a_label_is_valid_and_distinct():
    assert localhost_url("fix_login.shop", 80) == "http://fix-login-shop.localhost"
    names = ["_", "__", "_a_", "x" * 63, *(f"{'x' * length}.shop-of-{end}" for length in (53, 63) for end in "ab")]
    labels = {url_label(name) for name in names}
    assert len(labels) == len(names)
    assert all(re.fullmatch(r"(?!-)[a-z0-9-]{1,63}(?<!-)", label) for label in labels)


@pytest.mark.security
def test_a_label_stays_with_its_owner_unless_it_is_another_name():
    labels = assign_labels(["a.shop", "a_shop"], {})
    assert assign_labels(["a_shop", "a.shop"], labels) == labels == {"a-shop": "a.shop"}
    assert [assigned_host(name, labels) for name in ("a.shop", "a_shop")] == ["a-shop.localhost", "a_shop.localhost"]
    for names in (["a-shop", "a.shop"], ["a.shop", "a-shop"]):
        assert assign_labels(names, labels) == {"a-shop": "a-shop"}


@pytest.mark.parametrize(
    ("host", "name"),
    [
        *((host, "fix.shop") for host in ("fix.shop", "fix-shop", "a.b.fix-shop", "a.fix.shop")),
        ("acme.shop", "shop"),
        *((host, None) for host in ("old_a.shop", "old-a.shop", "acme.old_a.shop", "old-a-shop", "other", "")),
    ],
)
def test_the_name_that_a_host_selects(host, name):
    running = ["shop", "fix.shop"]
    reserved = {url_label(each) for each in (*running, "old_a.shop")}
    assert name_for(f"{host}.localhost", running, assign_labels(running, {}), reserved) == name
    assert name_for(host, running, assign_labels(running, {}), reserved) is None


def test_each_port_goes_to_a_users_first_copy_that_claims_it():
    def copy(uid, file, port):
        return RankedCopy(uid, file, names=[file], places=Opening(port, port).places())

    other_user, shop, fix, blog = copy(2, "x", 80), copy(1, "shop", 80), copy(1, "fix", 80), copy(1, "blog", 81)
    state = FocusState([other_user, shop, fix, blog])
    assert state.winners() == {(2, 80): other_user, (1, 80): shop, (1, 81): blog}
    assert [state.is_focused(each) for each in (shop, fix, blog)] == [True, False, True]
    state.choose(fix, forwards=True)
    assert state.winners() == {(2, 80): other_user, (1, 80): fix, (1, 81): blog}
    assert state.rival(shop.key, [PublishedSocket("0.0.0.0", 80, 8080)]) is fix
    assert state.rival(other_user.key, other_user.places) is None

    fix.taken[1], fix.forwarded[2] = "why", "fix"
    state.remember(1, map(str, range(MAX_REMEMBERED + 1)))
    assert len(state.known[1]) == MAX_REMEMBERED
    assert FocusState.from_document(json.loads(json.dumps(state.document()))) == state
