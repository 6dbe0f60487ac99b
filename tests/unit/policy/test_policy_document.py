"""A policy is read as people write it, or refused with the place and the cause."""

import re
from collections import Counter
from functools import partial
from pathlib import Path
from random import Random

import pytest

from appswitch.cli.commands.policy.command import _read_policy
from appswitch.cli.settings import file
from appswitch.control.errors import SwitchError
from appswitch.model.policy.document import reader, review
from appswitch.model.policy.document.reader import Invalid, read, read_stored
from appswitch.model.policy.party import Party
from appswitch.model.policy.versions import Version
from support.policies import rule

PAGE = (Path(__file__).parents[3] / "docs/guides/policy.md").read_text()
EXAMPLE = re.search(r"^```toml\n(default = .*?)^```", PAGE, re.DOTALL | re.MULTILINE)[1]


def test_the_example_of_the_docs_passes_its_tests():
    document = read(EXAMPLE)
    assert document.tests
    assert [*document.warnings, *review.failed_tests(document), *review.shadowed_rules(document)] == []
    [failed] = review.failed_tests(read(EXAMPLE.replace("[5432,", "[5433,")))
    assert EXAMPLE.splitlines()[failed.line - 1].startswith("[[test]]")
    assert "expects allow, but port 5432 is denied: the default at line 1" in failed.text


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
@pytest.mark.parametrize(
    "change", [("\n", "\r\n"), ("\n", "\r"), (" = ", "\t=\t"), ('"', "'"), ("allow", " Allow"), ("web", "WEB")]
)
def test_editor_specific_file_formats_are_accepted(tmp_path, encoding, change):
    (tmp_path / "p").write_bytes(EXAMPLE.replace(*change).encode(encoding))
    assert read(_read_policy(str(tmp_path / "p"))).rules == read(EXAMPLE).rules


def test_a_file_without_end_is_refused():
    with pytest.raises(SwitchError, match="too large"):
        _read_policy("/dev/zero")


@pytest.mark.parametrize(
    ("text", "place", "cause"),
    [
        ("default = “deny”", (1, 11), "LEFT DOUBLE QUOTATION MARK"),
        ('default = "deny”\n', (1, 17), "RIGHT DOUBLE QUOTATION MARK"),
        ("default\xa0= 'deny'", (1, 8), "NO-BREAK SPACE"),
        ("default = deny", (1, 11), "not TOML"),
        ("\n  default = 'drop'", (2, 3), "group, allow or deny"),
        ("[rule]\naction = 'deny'", (1, 1), "double brackets"),
        ("[[rule]]\nactoin = 'deny'", (2, 1), "did you mean action"),
        ("[[rule]]", (1, 1), "needs action"),
        ("defualt = 'deny'", (1, 1), "unknown key 'defualt': did you mean default"),
        ("Default = 'deny'", (1, 1), "did you mean default"),
        ("\n[[rules]]\naction = 'deny'", (2, 3), "did you mean rule"),
        (rule("deny", "nme = 'x'"), (2, 10), "did you mean name"),
        (rule("deny", "port = 1"), (2, 10), "did you mean to.port"),
        ("[[test]]\nexpect = 'deny'\nto.prot = 1", (3, 4), "did you mean port"),
        pytest.param("a." * 30_000 + "a = 1", (1, 32), "at most 16 parts", id="dots"),
        pytest.param("[" + "'=' . " * 30_000 + "a]", (1, 96), "at most 16 parts", id="quoted dots"),
        pytest.param("a.a.a.a.a.a = 1\n" * 60_001, (60_001, 2), "300,000 dots", id="many keys"),
        (rule("deny") + "default = 'deny'", (5, 1), "to the top"),
        (rule("deny", "", "port = [80, 65536]"), (3, 20), "not a port"),
        (rule("deny", "", "port = true"), (3, 8), "not a port"),
        (rule("deny", "tag = 'a b'"), (2, 10), "not a tag"),
        (rule("deny", "host = 'a b'"), (2, 10), "not a host's name"),
        (rule("deny", "user = -1"), (2, 10), "not a user's name"),
        (rule("deny", "ip = '10.0.0.256'"), (2, 10), "10.0.0.256. is not"),
        ("[[rule]]\naction = 'deny'\nfrom = 'web'", (3, 1), "write from = "),
        ("[[owner]]\nname = 'shop/db'\nby.host = 'a'", (2, 1), "an application: write tag"),
        (rule("allow", "name = []"), (2, 10), "empty list"),
        (rule("allow", "name = 'a, b'"), (2, 10), "as a list"),
        (rule("deny", "user = 'ww\u200bw'"), (2, 10), "invisible"),
        (rule("allow", "ip = '10.0.0.1/8'"), (2, 10), "10.0.0.1 or 10.0.0.0/8"),
        (rule("allow", "outside = true, name = 'a'"), (2, 1), "by ip"),
        (rule("allow", "outside = 'false'"), (2, 10), "without quotes"),
        (
            rule("deny") + "name = '''\n[[rule]]\n''' # [[rule]]\n" + "[[rule]]\naction='deny'\n[rule.'to']\n tag=1",
            (11, 2),
            "quoted string",
        ),
        ("rule = [\n {action='deny'},\n {action='deny', to.port=0},\n]", (3, 21), "not a port"),
        ("[[test]]\nexpect='deny'\nfrom.name='a*'\nto.port=1", (3, 6), "not a list, pattern"),
        ("[[test]]\nexpect='deny'", (1, 1), "needs a port"),
        pytest.param("x = " + "[" * 5000, (1, 1), "nested", id="nested"),
    ],
)
def test_a_refusal_names_the_location_and_cause(text, place, cause):
    with pytest.raises(Invalid, match=cause) as caught:
        read(text)
    assert caught.value.problem[:2] == place


def test_dots_in_strings_and_comments_are_no_keys():
    dots = "." * 40
    for quote in ("'", '"', "'''", '"""'):
        assert read(f"# {dots}\n{rule('deny')}name = {quote}{dots}{quote}").rules[0].name == dots


def test_the_settings_file_has_the_same_limit(tmp_path):
    (tmp_path / "c").write_text("a." * 100 + "a = 1")
    with pytest.raises(SwitchError, match="at most 16 parts"):
        file.read(str(tmp_path / "c"), required=True)


@pytest.mark.parametrize("lenient", [read_stored, partial(read, allow_unknown_keys=True)])
def test_an_allowed_unknown_key_is_warned_of_and_lets_nothing_more_pass(lenient):
    document = lenient(rule("allow", "gruop = '1'") + rule("deny", "nmae = 'a'", "tag = 'gruop=1'"))
    hints = [(line, text.partition("did you mean ")[2]) for line, _, text in document.warnings]
    assert hints == [(2, 'tag = "group=…"?'), (6, "name?"), (7, "group?")]
    assert [found.action for found in document.rules] == ["deny"]


def test_rules_that_match_never_or_not_now_are_warned_of():
    text = rule("allow", "name='w*'", "port='1-99'") + rule("allow", "", "port=443")
    document = read(text + rule("deny", "name='web-*'", "port=[80, 443]") + rule("deny", "name='web'"))
    [shadowed] = review.shadowed_rules(document)
    assert (shadowed.line, "line 1 or 5" in shadowed.text) == (9, True)
    assert [problem.line for problem in review.unmatched_selectors(document, [Party("web")])] == [10]


def test_any_change_to_a_document_is_read_or_refused():
    random, seen = Random(1), Counter()
    tokens = re.findall(r'"[^"]*"|\w+|\S|\n', re.sub("#.*", "", EXAMPLE))
    odd = [
        '""',
        "[]",
        "{}",
        "[[1]]",
        "-1",
        "1.5",
        "nan",
        "1979-05-27 07:32:00",
        '"""a\n""""',
        "'\\'",
        '"\\""',
        "a.b",
        "\0",
        "é",
        "0x" + "f" * 5000,
    ]
    for _ in range(2000):
        changed = tokens.copy()
        for _ in range(random.randint(1, 2)):
            changed[random.randrange(len(changed))] = random.choice(random.choice([tokens, odd, [""]]))
        text = "".join(changed)
        try:
            document = read(text)
            problems = [*document.warnings, *review.failed_tests(document), *review.shadowed_rules(document)]
            seen["read"] += 1
        except Invalid as invalid:
            problems = [invalid.problem]
            seen["no TOML" if "TOML" in str(invalid) else "no policy"] += 1
        assert all(1 <= column <= len(text.split("\n")[line - 1]) + 1 for line, column, _ in problems), text
    assert min(seen[kind] for kind in ("read", "no TOML", "no policy")) > 20


def test_the_number_of_rules_is_limited(monkeypatch):
    monkeypatch.setattr(reader, "MAX_RULES", 2)
    assert len(read(rule("deny") * 2).rules) == 2
    with pytest.raises(Invalid, match="at most 2 rules"):
        read(rule("deny") * 3)


@pytest.mark.parametrize("field", Version._fields[:-1])
def test_another_hosts_version_is_refused_if_a_field_has_the_wrong_type(field):
    version = Version(1, "", False, "2026-01-01T00:00:00Z", "ann", "a", "")
    assert Version.unpack(version.pack()) == version
    with pytest.raises(ValueError, match="not a version"):
        Version.unpack(version._replace(**{field: []}).pack())


@pytest.mark.parametrize("document", [None, [], ["web", "100.64.0.2", [], "root", None, "a", False]])
def test_another_hosts_malformed_party_is_refused(document):
    with pytest.raises(ValueError, match="not the attributes"):
        Party.from_document(document)
