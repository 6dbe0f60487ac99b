"""Owners: the document, the verdicts, and what `policy check` says."""

from ipaddress import IPv4Network

import pytest

from appswitch.features.kernel import layout
from appswitch.features.kernel.compiler import routes
from appswitch.model.address import LOOPBACK4, pack
from appswitch.model.identity import Identity, link_local
from appswitch.model.policy.document import owner_review, review
from appswitch.model.policy.document.reader import MAX_OWNERS, Invalid, read, read_stored
from appswitch.model.policy.party import Party, outsider
from appswitch.model.policy.verdict import Access, decide, remote_client
from appswitch.model.routing.egress import virtual_spans
from appswitch.model.service import TCP
from appswitch.model.virtual_ip import DEFAULT_RANGE, derived_vip
from appswitch.switch.policy.cut_verdict import PeerCandidate, outcomes
from support.policies import owner, rule

TEXT = (
    owner("name = ['db*', 'mail']", "host = 'db-*', user = 'postgres'")
    + owner("name = 'db-test'", "user = 1000")
    + owner("tag = ['tier=db', 'team=*']\nip = '10.1.0.0/16'", "host = 'db-*'")
    + owner("gateway = true", "host = ['edge-?', 'spare']")
)
POLICY = read(TEXT).policy("policy 1")
OWNERS = POLICY.owners
MAIL = derived_vip("mail", IPv4Network(DEFAULT_RANGE))
ROOT = Party("web", pack("10.9.0.1"), (), 0, "root", "app-1")
POSTGRES = Party("db1", pack("10.9.0.2"), (), 70, "postgres", "DB-1")


@pytest.mark.parametrize(
    ("party", "line"),
    [
        (ROOT, None),
        (POSTGRES._replace(address=MAIL, tags=(("tier", "db"),)), None),
        (ROOT._replace(name="db1"), 1),
        (POSTGRES._replace(uid=0, user="root"), 1),
        (POSTGRES._replace(host="app-1"), 1),
        (POSTGRES._replace(user=None), 1),
        (POSTGRES._replace(host=None), 1),
        (ROOT._replace(name="db-test", uid=1000), None),
        (POSTGRES._replace(name="db-test"), None),
        (ROOT._replace(name="db-test", uid=None), 4),
        (ROOT._replace(name="mail.shop"), None),
        (ROOT._replace(name="mail.shop", tags=(("compose.project", "shop"),)), 1),
        (ROOT._replace(address=MAIL), 1),
        (ROOT._replace(address=pack("10.1.2.3")), 7),
        (ROOT._replace(tags=(("a", "b"), ("team", "x"))), 7),
        (ROOT._replace(tags=(("tier", "web"),)), None),
        (outsider(pack("10.1.2.3")), None),
    ],
)
def test_claims_are_granted_according_to_owners(party, line):
    other = ROOT._replace(name="other")
    for verdict in (decide(POLICY, party, other, 80, TCP), decide(POLICY, other, party, 80, TCP)):
        assert (verdict.allowed, verdict.line) == (line is None, line or 0)
        assert line is None or f"line {line} of policy 1" in verdict.rule


def test_no_rule_overrides_owners_but_a_program_reaches_itself():
    policy, squatter = read(rule("allow") + TEXT).policy("p"), ROOT._replace(name="db1")
    assert not decide(policy, squatter, outsider(pack("192.0.2.1")), 443, TCP).allowed
    assert decide(policy, squatter, squatter, 80, TCP).allowed


def test_a_name_covers_the_address_that_it_has():
    intruder = ROOT._replace(address=POSTGRES.address)
    assert OWNERS.refusal(intruder) is None
    second_owner = intruder._replace(name="db-test", uid=1000)
    owners = owner_review.with_current_addresses(OWNERS, [intruder._replace(name="db2"), POSTGRES, second_owner])
    assert "the address 10.9.0.2 of the name 'db1'" in owners.refusal(intruder).rule
    assert (owners.refusal(POSTGRES), owners.refusal(second_owner).line) == (None, 1)


def test_a_vacant_address_of_the_range_may_be_that_of_a_pattern():
    in_range = pack("100.64.9.9")
    assert OWNERS.vacant_address_refusal(ROOT._replace(address=in_range)).line == 1
    own = ROOT._replace(address=derived_vip("web", OWNERS.network))
    for party in (ROOT, own, POSTGRES._replace(address=in_range)):
        assert OWNERS.vacant_address_refusal(party) is None


def test_the_source_address_of_a_header_is_a_claim_too():
    def allowed(told, source, server=POSTGRES):
        return decide(POLICY, remote_client(told, source, server.address), server, 80, TCP).allowed

    assert allowed(ROOT, ROOT.address)
    assert remote_client(ROOT, link_local(ROOT.address), MAIL) == ROOT
    assert not allowed(ROOT, MAIL)
    assert not allowed(ROOT, LOOPBACK4, POSTGRES._replace(address=MAIL))


def test_gateways():
    assert OWNERS.gateway_refusal("Edge-1") is OWNERS.gateway_refusal("spare") is None
    assert "line 11 of policy 1 reserves for host edge-? or spare" in OWNERS.gateway_refusal("db-1")
    assert OWNERS.gateway_refusal("") is not None
    assert read(owner("name = 'db'", "user = 0")).policy("p").owners.gateway_refusal("any") is None


@pytest.mark.parametrize(
    ("text", "line", "said"),
    [
        ("owner = 'me'", 1, "double brackets"),
        ("[[owner]]\nname = 'db'", 1, "an owner needs by"),
        (owner("gateway = false", "host = 'a'"), 1, "covers nothing"),
        (owner("name = 'db'", ""), 3, "an empty by"),
        (owner("name = 'db'", "usr = 'a'"), 3, "did you mean user?"),
        (owner("nmae = 'db'", "user = 'a'"), 2, "did you mean name?"),
        (owner("name = '10.0.0.1'", "user = 'a'"), 2, "addresses go under ip"),
        (owner("gateway = true", "user = 'a'"), 3, "a gateway is a host"),
        (owner("name = 'db'", "user = 'a'") + "default = 'deny'", 4, "move default to the top"),
        pytest.param(owner("name = 'a'", "user = 0") * (MAX_OWNERS + 1), 3 * MAX_OWNERS + 1, "at most", id="many"),
    ],
)
def test_mistakes_are_refused_but_a_stored_policy_opens(text, line, said):
    with pytest.raises(Invalid) as raised:
        read(text)
    assert (raised.value.problem.line, said in raised.value.problem.text) == (line, True)
    read_stored(text)


@pytest.mark.parametrize(
    "text", ["owner = 'me'", "owner = [1]", "[owner]\nname = 'db'", "[[owner]]\nname = 'db'\nat = 1"]
)
def test_owners_that_an_earlier_release_ignored_only_cause_a_warning(text):
    document = read_stored(text)
    assert (list(document.owners), bool(document.warnings)) == ([], True)


@pytest.mark.parametrize("by", ["user = 'root', group = 'x'", "user = true"])
def test_a_stored_entry_that_is_not_understood_grants_nothing(by):
    assert "for nobody" in read_stored(owner("name = 'web'", by)).policy("p").owners.refusal(ROOT).rule


def test_policy_tests_check_owners_only_if_they_state_a_user_or_host():
    def failures(client):
        text = f"{TEXT}[[test]]\nfrom = {{ name = 'db1'{client} }}\nto.port = 1\nexpect = 'allow'"
        return len(list(review.failed_tests(read(text))))

    assert [failures(each) for each in ("", ", user = 'postgres', host = 'db-1'", ", user = 'root'")] == [0, 0, 1]


def test_allow_rules_on_what_anybody_may_claim_get_a_warning():
    rules = (
        rule("allow", "name = 'db1?'", "name = ['mail', 'web']")
        + rule("audit", "tag = 'tier=*'", "tag = ['a=b', 'team=x']")
        + rule("deny", "name = 'guest'")
        + rule("allow", "user = 0")
    )
    found = [(line, text.split(",")[0]) for line, _, text in owner_review.unowned_selectors(read(rules + TEXT))]
    assert found == [(3, "a rule allows by the name 'web'"), (6, "a rule allows by the tag 'tier=*'")]
    assert not list(owner_review.unowned_selectors(read(rules)))


def test_mistyped_hosts_and_users_are_reported():
    def warnings(by):
        found = owner_review.unknown_grantees(
            read(owner("name = 'db'", by)), ["Here", "db-1"], {"postgres"}.__contains__
        )
        return [text.removeprefix("this owner names ") for _, _, text in found]

    assert warnings("host = ['bd-1', 'db-*']") == ["the host 'bd-1', which is not a member now: did you mean 'db-1'?"]
    for by in ("user = 'postgers'", "host = 'her*', user = 'postgers'"):
        assert warnings(by) == ["the user 'postgers', who does not exist on this host"]
    for by in ("host = 'db-1', user = 'there'", "user = ['postgres', 'post*', 999]", "host = 'HERE'"):
        assert warnings(by) == []


def test_the_kernel_denies_the_outside_to_a_program_without_its_claim():
    def last_range(name):
        client = Identity(name, ROOT.address, (), 0)
        found = routes.for_other_addresses(client, Access(POLICY), virtual_spans(DEFAULT_RANGE), [], egress="allow")
        return list(found.values())[-1]

    everything = (bytes(16), b"\xff" * 16), (0, 65535)
    assert last_range("web") == layout.range_route(*everything, layout.TO_OUTSIDE)
    assert last_range("db1") == layout.range_route(*everything, layout.REFUSE, 13)


def test_a_cut_judges_a_peer_that_is_known_in_part():
    def possible(own, other):
        access = Access(read("default = 'allow'\n" + owner("name = ['db1', 'mail']", "user = 70")).policy("p"))
        return outcomes(access, own, PeerCandidate(other, "its host does not answer"), 80, serving=True)

    assert possible(ROOT, POSTGRES) == {True}
    assert possible(ROOT._replace(name="db1"), POSTGRES) == possible(ROOT, POSTGRES._replace(uid=0)) == {False}
    assert possible(ROOT, Party(address=MAIL, host="db-1")) == {True, False}
