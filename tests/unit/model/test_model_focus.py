"""The names in links, and the rank of copies."""

import json
import re

import pytest

from appswitch.model.apps.focus import MAX_REMEMBERED, FocusState, RankedCopy
from appswitch.model.apps.opening import Opening
from appswitch.model.apps.url_names import NameOwner, localhost_url, url_label
from appswitch.model.options.exposure import PublishedSocket


def test_a_label_is_valid_and_distinct():
    assert localhost_url("fix_login.shop", 80) == "http://fix-login-shop.localhost"
    names = ["_", "__", "_a_", "x" * 63, *(f"{'x' * length}.shop-of-{end}" for length in (53, 63) for end in "ab")]
    labels = {url_label(name) for name in names}
    assert len(labels) == len(names)
    assert all(re.fullmatch(r"(?!-)[a-z0-9-]{1,63}(?<!-)", label) for label in labels)


def url_names(*running, stopped=()):
    """Return the names in URLs, given each name with its user, earliest first."""
    state = FocusState()
    state.set_running(NameOwner(*owner) for owner in running)
    for name, uid in (*running, *stopped):
        state.remember(uid, [name])
    return state.url_names()


@pytest.mark.security
def test_a_label_stays_with_its_owner_unless_it_is_another_name_of_that_user():
    state = FocusState()
    for names in (["a.shop", "a_shop"], ["a_shop", "a.shop"]):
        state.set_running(NameOwner(name, 1) for name in names)
        assert state.url_names().labels == {"a-shop": "a.shop"}
    assert list(map(state.url_names().host_of, ("a.shop", "a_shop"))) == ["a-shop.localhost", "a_shop.localhost"]
    for names in (["a-shop", "a.shop"], ["a.shop", "a-shop"]):
        assert url_names(*((name, 1) for name in names)).labels == {"a-shop": "a-shop"}
    assert url_names(("a.shop", 1), ("a-shop", 2)).labels == {"a-shop": "a.shop"}


@pytest.mark.security
@pytest.mark.parametrize(
    ("host", "later", "for_its_user"),
    [("a-shop", "a-shop", "a-shop"), ("b.a-shop", "b.a-shop", "b.a-shop"), ("b.a.shop", "b-a-shop", None)],
)
def test_a_later_name_of_another_user_takes_a_host_only_for_that_user(host, later, for_its_user):
    running, stopped = url_names(("a.shop", 1), (later, 2)), url_names(("a.shop", 1), stopped=[(later, 2)])
    for names in (running, stopped):
        for uid in (0, 1, 3, None):
            assert names.name_for(f"{host}.localhost", {"a.shop", later}, lambda uid=uid: uid) == "a.shop"
    assert running.name_for(f"{host}.localhost", {"a.shop", later}, lambda: 2) == for_its_user


@pytest.mark.security
def test_a_later_parent_domain_takes_no_host():
    names = url_names(("fix.shop", 1), ("shop", 2))
    assert {names.name_for("fix.shop.localhost", names, lambda uid=uid: uid) for uid in range(4)} == {"fix.shop"}


def test_labels_stay_across_an_upgrade():
    state = FocusState()
    state.set_running([NameOwner("a_shop", 2)])
    state = FocusState.from_document(state.document())
    state.set_running([NameOwner("a.shop", 1), NameOwner("a_shop", 2)])
    assert state.url_names().labels == {"a-shop": "a_shop"}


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
    names = url_names(*((each, 1) for each in running), stopped=[("old_a.shop", 1)])
    assert names.name_for(f"{host}.localhost", running, lambda: 1) == name
    assert names.name_for(host, running, lambda: 1) is None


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
