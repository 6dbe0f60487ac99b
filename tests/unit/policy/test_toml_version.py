"""All hosts read a policy alike, whichever version of TOML their Python knows."""

import pytest

from appswitch.model.policy.document.reader import Invalid, read, read_stored
from appswitch.model.policy.versions import Version, id_of
from appswitch.switch.policy.history import History
from appswitch.switch.policy.store import _parse_version

RULE = "[[rule]]\naction = 'deny'\n"


@pytest.mark.parametrize(
    ("text", "column", "cause"),
    [
        ('to = { name = "db", }', 19, "a comma before }"),
        ('to = {\r\nname = "db" }', 7, "a line break"),
        ("to = { port = [1] # }\n}", 22, "a line break"),
        (r'name = "d\x62"', 10, r"the escape \x"),
        (r'"n\x61me" = "db"', 3, r"the escape \x"),
        (r'later = """\\\e"""', 14, r"the escape \e"),
        ("later = 07:32", 9, "a time without seconds"),
        ("later = 1979-05-27T07:32+01:00", 9, "a time without seconds"),
    ],
)
def test_only_a_stored_policy_may_need_toml_1_1(text, column, cause):
    with pytest.raises(Invalid) as raised:
        read(RULE + text, allow_unknown_keys=True)
    assert str(raised.value).startswith(f"line 3, column {column}: {cause}")
    assert len(read_stored(RULE + text).rules) == 1


@pytest.mark.parametrize(
    "text",
    [
        "to = { port = [\n80, # {\n443,\n] }\n",
        'to = { name = """\ndb""" }\n',
        r"name = '\x, } 07:32 {'",
        r'name = "\\x \", }" # \e ,}',
        "later = [07:32:00, 1979-05-27 07:32:00.5-07:00, {}, ]",
    ],
)
def test_similar_toml_1_0_is_accepted(text):
    assert len(read(RULE + text, allow_unknown_keys=True).rules) == 1


def test_a_stored_policy_opens_with_toml_1_1():
    packed = Version(1, RULE + "to = { port = 80, }", False, "", "root", "a", "", ()).pack()
    history = History("", {id_of(packed): packed})
    assert _parse_version(history, id_of(packed)).rules
