"""Decisions about an application's parts, without a switch."""

import ipaddress
from collections import Counter
from random import Random

import pytest

from appswitch.model.address import pack
from appswitch.model.apps import app_tags
from appswitch.model.identity import Refusal, check_tags
from appswitch.model.policy.document.reader import Invalid, read
from appswitch.model.policy.party import Party, outsider
from appswitch.model.policy.verdict import decide
from appswitch.model.service import TCP, UDP
from appswitch.model.virtual_ip import DEFAULT_RANGE
from appswitch.switch.program_request import ProgramRequest
from appswitch.switch.registry import Registry
from appswitch.trap.options import ProgramOptions
from support.policies import rule

ADDRESSES = {"shop": pack("10.0.0.1"), "pay.shop": pack("10.0.0.2"), "": pack("169.254.1.1")}


def party(label, *needs, tags=()):
    name = label.partition("/")[0]
    texts = [*tags, *(f"app.needs={need}" for need in needs), *[f"app.part={label}"] * ("/" in label)]
    return Party(name, ADDRESSES[name], check_tags(texts), 0, "root", "a")


@pytest.mark.parametrize("policy", [None, read(rule("allow")).policy("p")], ids=["groups", "allow-all"])
@pytest.mark.security
def test_a_strict_part_reaches_itself_its_needs_and_the_outside(policy):
    api = party("shop/api", "db", "pay.shop/*")
    allowed = [party("shop/api"), party("shop/db"), party("pay.shop/web"), party("pay.shop"), outsider(pack("::9"))]
    assert all(decide(policy, api, server, 80, TCP).allowed for server in allowed)
    for server in (party("shop/web"), party("shop"), party(""), party("", tags=["app.part=shop/db"])):
        assert not decide(policy, api, server, 80, UDP).allowed
        assert not decide(policy, api, server, 80, TCP, routed=True).allowed
        assert decide(policy, server, api, 80, TCP).allowed
    assert not decide(policy, party("shop/web", "db"), party("pay.shop/db"), 80, TCP).allowed


@pytest.mark.security
def test_needs_never_allow_what_is_denied_without_them():
    random, changes = Random(1), Counter()
    selectors = ["", "name = 'shop'", "name = '*.shop'", "tag = 'app.part=shop/db'", "tag = 'group=1'"]

    def some_party():
        label = random.choice(["shop/api", "shop/db", "shop", "pay.shop/db", ""])
        needs = random.sample(["api", "db", "shop/*", "pay.shop/*", "pay.shop/db"], random.randint(0, 3))
        found = party(label, *needs, tags=random.sample(["group=1", "group=2"], random.randint(0, 1)))
        return random.choice([found] * 8 + [outsider(pack("::9"))])

    def lax(one):
        return one._replace(tags=tuple(tag for tag in one.tags if tag[0] != app_tags.NEEDS))

    for _ in range(100):
        text = f"default = '{random.choice(['allow', 'deny', 'group'])}'\n"
        for _ in range(random.randint(0, 3)):
            text += rule(random.choice(["allow", "deny", "audit"]), *random.choices(selectors, k=2))
        policy = random.choice([None, *[read(text).policy("p")] * 4])
        for _ in range(40):
            client, server = some_party(), some_party()
            rest = 80, random.choice([TCP, UDP]), random.random() < 0.2
            before, after = decide(policy, lax(client), lax(server), *rest), decide(policy, client, server, *rest)
            changes[before.allowed, after.allowed] += 1
    assert set(changes) == {(True, True), (True, False), (False, False)}


def test_two_folders_never_share_a_virtual_ip():
    registry = Registry(ipaddress.IPv4Network(DEFAULT_RANGE))

    def claim(name, *tags, ip=None):
        request = ProgramRequest(name=name, ip=ip, tags=check_tags(tags), options=ProgramOptions(), argv=("x",))
        return registry.claim(request, uid=0, pid=1)

    first = claim("shop", "app.file=aaa")  # claimed, and not attached yet
    with pytest.raises(Refusal, match=r"another folder's application has the name 'shop'.*app up --as NAME"):
        claim("shop", "app.file=bbb")
    with pytest.raises(Refusal, match=r"has the address 100\."):
        claim("other", "app.file=bbb", ip=first.identity.vip)
    claim("shop")
    claim("fix.shop", "app.file=bbb")
    registry.release(claim("shop", "app.file=aaa").number)
    registry.release(first.number)
    claim("shop", "app.file=bbb")


def test_a_policy_that_names_a_part_is_shown_the_right_form():
    with pytest.raises(Invalid, match=r'select it as { name = "shop", tag = "app.part=shop/api" }'):
        read(rule("allow", "name = 'shop/api'"))


def test_tables_hide_only_the_tags_of_an_applications_programs():
    tags = ["app.managed=true", "app.part=shop/api", "app.x=1"]
    assert app_tags.visible_tags({"name": "shop", "part": "api", "tags": tags}) == ["app.x=1"]
    assert app_tags.visible_tags({"name": "other", "part": None, "tags": tags}) == tags
