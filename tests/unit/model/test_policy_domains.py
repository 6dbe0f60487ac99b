"""`domain` in the rules and tests of a policy."""

import msgpack
import pytest

from appswitch.model.address import pack
from appswitch.model.policy.document import review
from appswitch.model.policy.document.reader import Invalid, read, read_stored
from appswitch.model.policy.party import Party, outsider
from appswitch.model.policy.verdict import decide
from appswitch.model.service import TCP

pytestmark = pytest.mark.security


def rule(to, action="allow"):
    return f'[[rule]]\nto = {{ {to} }}\naction = "{action}"\n'


def expect(to, action):
    return f'[[test]]\nto = {{ {to}, port = 443 }}\nexpect = "{action}"\n'


POLICY = (
    'default = "deny"\n'
    + rule('domain = "*.ads.example"', "deny")
    + rule('domain = ["*.Payments.Example.", "db.example"], port = 443')
    + rule('domain = "bücher.example"', "audit")
    + rule('outside = true, ip = "10.9.0.0/16"')
)


def outcome(address, *names, port=443, text=POLICY):
    policy = read_stored(text).policy("policy 1")
    return decide(policy, Party("api"), outsider(pack(address), names), port, TCP).outcome


def test_rules_match_any_name_of_an_address():
    assert outcome("192.0.2.1", "other.example", "a.b.payments.example") == "allowed"
    assert outcome("192.0.2.1", "xn--bcher-kva.example") == "audited"
    assert outcome("192.0.2.1", "a.payments.example", "x.ads.example") == "denied"
    assert outcome("192.0.2.1", "a.payments.example", port=80) == "denied"
    assert outcome("192.0.2.1", "payments.example") == outcome("192.0.2.1") == "denied"
    assert [each.line for each in read(POLICY).policy("").rules.naming("a.payments.example")] == [5]


def test_only_an_exact_name_allows_a_private_address_and_none_a_local_one():
    for address in ("10.0.0.1", "172.31.0.1", "100.64.0.1", "fd00::1", "64:ff9b::10.0.0.1"):
        assert (outcome(address, "db.example"), outcome(address, "a.payments.example")) == ("allowed", "denied")
    for address in ("127.0.0.1", "169.254.1.1", "fe80::1", "0.0.0.0"):
        assert outcome(address, "db.example") == "denied"
    assert (outcome("10.9.0.1"), outcome("10.9.0.1", "x.ads.example")) == ("allowed", "denied")


def test_tests_take_a_domain():
    tests = expect('domain = "a.payments.example"', "allow") + expect('domain = "payments.example"', "deny")
    tests += expect('domain = "a.payments.example", ip = "10.0.0.1"', "allow")
    [failed] = review.failed_tests(read(POLICY + tests))
    assert failed.line == (POLICY + tests).count("\n") - 2


def test_errors_show_the_right_form():
    for text, message in {
        rule('domain = "https://a.example/x"'): 'write domain = "a.example", port = 443',
        rule('domain = "192.0.2.1"'): 'write ip = "192.0.2.1", outside = true',
        rule('domain = "*"'): "outside = true",
        rule('domain = "a.example", name = "db"'): "its own rule",
        expect('domain = "*.a.example"', "deny"): "not a pattern",
        '[[rule]]\nfrom = { domain = "a.example" }\naction = "deny"': "to.domain",
    }.items():
        with pytest.raises(Invalid, match=message):
            read(text)


def test_a_domain_that_a_release_stored_as_an_unknown_key_never_allows_more():
    assert (
        outcome("192.0.2.1", text='default = "deny"\n' + rule("domain = 7") + expect("domain = 7", "deny")) == "denied"
    )
    assert outcome("192.0.2.1", text=rule("domain = 7", "deny")) == "denied"


def test_rules_without_domains_are_compiled_as_released():
    document = read(rule('name = "db"'))
    [packed], _, columns = msgpack.unpackb(document.compiled)
    assert ([len(side) for side in msgpack.unpackb(packed)[:2]], len(columns)) == ([6, 6], 13)


def test_only_covered_domains_are_reported_as_shadowed():
    rules = (rule(f'domain = "{name}"') for name in ("*.a.example", "*.b.a.example", "c.a.example", "d.example"))
    assert [problem.line for problem in review.shadowed_rules(read("".join(rules) + rule("outside = true")))] == [4]
