"""Which programs a policy lets reach some outside address, so that they keep their lookups."""

import pytest

from appswitch.model.address import pack
from appswitch.model.containers import engine_dns
from appswitch.model.containers.container import Container
from appswitch.model.policy import by_name
from appswitch.model.policy.document import review
from appswitch.model.policy.document.reader import read
from appswitch.model.policy.party import Party
from appswitch.model.policy.verdict import Access
from appswitch.switch.settings.effective import Settings
from support.policies import rule

JOB = Party("job", pack("100.64.1.1"), (), 1000, "ann", "a")
CLOSED = "default = 'deny'\n"
NETWORK = "outside = true, ip = '192.0.2.0/24'"


def access_by(text):
    return Access(read(text).policy("policy 1"))


@pytest.mark.parametrize(
    ("text", "may_reach"),
    [
        ("default = 'group'", True),
        (CLOSED, False),
        (CLOSED + rule("allow", "name = 'job'", "name = 'db'"), False),
        (CLOSED + rule("allow", "name = 'job'", "ip = '192.0.2.0/24'"), False),  # these are programs' addresses
        (CLOSED + rule("allow", "name = 'other'", NETWORK), False),
        (CLOSED + rule("allow", "name = 'job'", NETWORK), True),
        (CLOSED + rule("audit", "name = 'job'"), True),
        (CLOSED + rule("allow", "", "domain = 'git.test', port = 443"), True),
        (CLOSED + rule("deny", "", "outside = true") + rule("allow", "", NETWORK), False),
        (CLOSED + rule("deny", "", "outside = true, ip = '192.0.0.0/8'") + rule("allow", "", NETWORK), False),
        (rule("deny", "name = 'job'", "outside = true"), False),
        (rule("deny", "", "outside = true, ip = ['0.0.0.0/0', '::/0']"), False),
        (rule("deny", "", "outside = true, ip = '0.0.0.0/0'"), True),
        (rule("deny", "", "outside = true, port = 25"), True),
        (rule("deny", "", "domain = 'evil.test'"), True),
    ],
)
def test_who_may_reach_the_outside(text, may_reach):
    assert by_name.may_reach_outside(access_by(text), JOB) == may_reach


@pytest.mark.parametrize("client", [JOB, JOB._replace(name=""), JOB._replace(name="", user=None)])
@pytest.mark.parametrize("name", ["git.test", ""])
def test_the_advised_rule_allows_the_lookup(client, name):
    access = access_by(f"{CLOSED}rule = [{{ {by_name.rule_for(client, name)} }}]")
    assert by_name.may_reach_outside(access, client)
    assert by_name.may_resolve(access, client, "git.test")


def test_check_names_the_rules_that_keep_lookups_only_if_the_policy_closes_the_outside():
    rules = rule("allow", "name = 'job'", "name = 'db'") + rule("allow", "name = 'job'", NETWORK)
    assert review.rules_that_keep_lookups(read(CLOSED + rules)) == [6]
    assert review.rules_that_keep_lookups(read(rules)) == []


def test_a_pod_keeps_the_names_of_its_cluster(monkeypatch):
    monkeypatch.setattr(Container, "in_pod", True)
    monkeypatch.setattr(Container, "has_engine_names", True)
    pod = Container._make([None] * len(Container._fields))._replace(search_domains=["svc.cluster.local", "corp.test"])
    assert engine_dns.is_in_cluster(pod, "db-0.db.shop.svc.cluster.local")
    assert not engine_dns.is_in_cluster(pod, "secret.corp.test")


@pytest.mark.parametrize(("options", "setting"), [({}, "auto"), ({"dns-forward": [["all"], "flag"]}, "all")])
def test_an_upgrade_brings_the_new_default_unless_the_old_one_was_chosen(options, setting):
    state = {"run_dir": "/run/appswitch", "memory": "", "dns_forward": "all", "options": options}
    assert Settings.of(state).dns_forward == setting
