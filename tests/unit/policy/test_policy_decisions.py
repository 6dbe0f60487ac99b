"""Random policies, from their text to their verdicts, against a reference that reads them word by word."""

import ipaddress
import json
import re
from collections import Counter
from random import Random

import pytest

from appswitch.model.address import pack, unpack
from appswitch.model.policy.document import review
from appswitch.model.policy.document.reader import read
from appswitch.model.policy.party import Party, outsider
from appswitch.model.policy.verdict import decide
from appswitch.model.service import TCP, UDP
from support.policies import rule

WORDS = {
    "name": ["web", "web-1", "web-*", "*-1", "w?b", "*", "*b*", "db"],
    "ip": ["10.0.0.1", "10.0.0.0/30", "10.0.0.0/8", "0.0.0.0/0", "::/0", "fd00::/8"],
    "tag": ["group=1", "group=*", "tier=db", "tier=*b", "tier=[a]*"],
    "user": ["root", "www", "w*", 0, 33],
    "host": ["a", "b", "*"],
}
PORTS = [1, 80, 65535, "80-90", "90-40000"]


def some_selector(random):
    outside = random.choice([None] * 5 + [True, False])
    keys = [key for key in WORDS if random.random() < (0.7 * (key == "ip") if outside else 0.2)]
    found = {key: random.sample(WORDS[key], random.choice([1, 1, 2])) for key in keys}
    return found if outside is None else found | {"outside": outside}


def some_rule(random):
    more = {"port": random.sample(PORTS, random.randint(1, 2)), "protocol": random.choice(["tcp", "udp"])}
    to = some_selector(random) | {key: value for key, value in more.items() if random.random() < 0.4}
    return random.choice(["allow", "deny", "audit"]), some_selector(random), to


def some_party(random):
    address = pack(random.choice(["10.0.0.1", "10.0.0.3", "10.0.0.4", "11.0.0.0", "fd00::1", "2001:db8::1"]))
    tags = [("group", "1"), ("group", "2"), ("tier", "db"), ("tier", "a"), ("tier", "[a]")]
    party = Party(
        random.choice(["web", "web-1", "db-1", "db", ""]),
        address,
        tuple(sorted(random.sample(tags, random.randint(0, 3)))),
        random.choice([0, 33, 330]),
        random.choice(["root", "www", ""]),
        random.choice(["a", "B"]),
    )
    unknown = dict.fromkeys(random.sample(["name", "address", "uid", "user", "host"], 3))
    return random.choice([party, party, party, outsider(address), party._replace(**unknown)])


def holds(key, word, party):
    """None when that is not known."""
    if key == "ip":
        return party.address and ipaddress.ip_address(unpack(party.address)) in ipaddress.ip_network(word)
    if isinstance(word, int):
        return None if party.uid is None else party.uid == word
    pattern = re.escape(word).replace(r"\*", ".*").replace(r"\?", ".")
    texts = ["=".join(tag) for tag in party.tags] if key == "tag" else [getattr(party, key)]
    return None if None in texts else any(text and re.fullmatch(pattern, text.lower()) for text in texts)


def selects(selector, party, action):
    if selector.keys() - {"port", "protocol"} and selector.get("outside", False) != party.outside:
        return False
    for key in selector.keys() & WORDS:
        answers = [holds(key, word, party) for word in selector[key]]
        if not (all if key == "tag" else any)(action == "deny" if one is None else one for one in answers):
            return False
    return True


def reference(default, rules, client, server, port, protocol):
    ours, theirs = ({value for key, value in party.tags if key == "group"} for party in (client, server))
    by_groups = client.outside or server.outside or ours == theirs or ours & theirs
    if client == server and client.host:
        return "allow", 0
    found = (default, 1) if default != "group" else ("allow" if by_groups else "deny", 0)
    for number, (action, source, target) in enumerate(rules):
        spans = [str(word).split("-") for word in target.get("port", [port])]
        there = (
            any(int(span[0]) <= port <= int(span[-1]) for span in spans)
            and target.get("protocol", protocol) == protocol
        )
        if there and selects(source, client, action) and selects(target, server, action):
            found = action, 2 + 4 * number
            break
    return found


def written(selector):
    return ", ".join(f"{key} = {json.dumps(value)}" for key, value in selector.items())


def test_verdicts_match_the_reference_and_shadowed_rules_never_decide():
    random, seen = Random(1), Counter()
    for _ in range(250):
        default = random.choice(["group", "allow", "deny"])
        rules = [some_rule(random) for _ in range(random.randint(0, 14))]
        text = f"default = '{default}'\n" + "".join(rule(action, *map(written, sides)) for action, *sides in rules)
        document = read(text)
        policy, shadowed = document.policy("it"), {problem.line for problem in review.shadowed_rules(document)}
        seen["shadowed"] += len(shadowed)
        for _ in range(40):
            client, server = some_party(random), some_party(random)
            port, protocol = random.choice([1, 79, 80, 90, 91, 40001, 65535]), random.choice(["tcp", "udp"])
            verdict = decide(policy, client, server, port, TCP if protocol == "tcp" else UDP)
            action = "audit" if verdict.audit else "allow" if verdict.allowed else "deny"
            assert (action, verdict.line) == reference(default, rules, client, server, port, protocol), text
            is_partly_unknown = any(None in party[:6] and not party.outside for party in (client, server))
            assert verdict.line not in shadowed or is_partly_unknown, text
            seen[action, verdict.line > 1] += 1
    assert len(seen) == 6
    assert min(seen.values()) > 100


@pytest.mark.parametrize(
    "selector",
    ["name='n{}-*'", "name='*-{}'", "tag=['a=b', 'n={}']", "ip='fd00::{}'", "user={}", "host='h{}'", "port={}"],
)
def test_the_index_narrows_many_rules_to_one_candidate(selector):
    policy = read("".join(rule("deny", "", selector.format(number)) for number in range(1, 201))).policy("it")
    party = Party("n177-177", pack("fd00::177"), (("a", "b"), ("n", "177")), 177, "", "h177")
    assert [found.line for found in policy.rules.candidates(party, party, 177)] == [1 + 4 * 176]
