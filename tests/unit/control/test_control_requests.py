"""Control requests keep their JSON, and invalid ones are refused with an error that names the field."""

import json
import subprocess
import sys

import pytest
from hypothesis import given
from hypothesis import strategies as st

from appswitch.control import requests
from appswitch.control.errors import SwitchError
from appswitch.control.validation import TYPES, parse


@pytest.mark.parametrize(
    ("typed", "text"),
    [
        (requests.GetStatus(), '{"op": "status"}'),
        (requests.StopSwitch(force=False), '{"op": "down", "force": false}'),
        (requests.ResolveTarget(target="db", as_=None), '{"op": "resolve", "target": "db", "as": null}'),
        (requests.ListFlows(limit=1) | requests.ClusterQuery(part=True), '{"op": "flows", "limit": 1, "part": true}'),
        (requests.ServeContainer(version=1), '{"op": "container", "version": 1}'),
    ],
)
def test_only_the_given_fields_are_sent(typed, text):
    assert json.dumps(typed.message()) == text
    received = parse(json.loads(text))
    assert (type(received), vars(received)) == (type(typed), vars(typed))


def test_unknown_keys_are_ignored_and_missing_ones_get_defaults():
    request = parse({"op": "drain", "action": "stop", "name": "web", "message": 1})
    assert request.message() == {"op": "drain", "action": "stop", "name": "web"}
    assert (request.pid, request.seconds) == (None, 0)


@pytest.mark.parametrize(
    ("message", "error"),
    [
        ({"op": "dance"}, "the switch does not know this request"),
        ({"op": []}, "the switch does not know this request"),
        ({"op": "inspect"}, "(`target` is missing)"),
        ({"op": "open", "program": True, "port": 1}, "(`program` must be an integer)"),
        ({"op": "open", "program": 1, "port": 65536}, "(`port` must be an integer from 1 to 65535)"),
        ({"op": "drain", "action": "kill"}, "(`action` must be one of drain, show, stop, undrain, withdraw)"),
        ({"op": "drain", "action": "stop", "seconds": float("nan")}, "(`seconds` must be a number from 0 to"),
        ({"op": "drain", "action": "stop", "pid": "self"}, "(`pid` must be an integer or null)"),
        ({"op": "policy", "action": []}, "(`action` must be one of apply,"),
        ({"op": "register", "argv": "true"}, "(`argv` must be [a string, …])"),
        ({"op": "register", "argv": [None]}, "`argv`"),
        ({"op": "register", "options": []}, "`options`"),
        ({"op": "register", "user": 2**32 - 1}, "`user`"),
        ({"op": "join", "cluster": {"name": 1}}, "(`cluster` must be {key: a string or null})"),
        ({"op": "kubernetes", "pods": {"a": [[], True]}}, "`pods`"),
        ({"op": "kubernetes", "pods": {"a": [[], 1, "uid"]}}, "`pods`"),
    ],
)
def test_an_invalid_request_is_refused(message, error):
    with pytest.raises(SwitchError) as refusal:
        parse(message)
    assert error in str(refusal.value)


JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(max_size=3),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=3), inner, max_size=2),
    max_leaves=4,
)


@given(st.sampled_from(sorted(TYPES)), JSON)
def test_any_value_is_accepted_or_refused(op, value):
    keys = {name.removesuffix("_") for base in TYPES[op].__mro__[:-1] for name in base.__annotations__}
    try:
        parse(dict.fromkeys(keys, value) | {"op": op})
    except SwitchError:
        pass


@pytest.mark.parametrize(("command", "unwanted"), [("run", "appswitch.control.requests"), ("status", "dataclasses")])
def test_commands_import_no_more_than_they_need(command, unwanted):
    script = f"import sys, appswitch.cli.commands.{command}; print(*sys.modules)"
    loaded = subprocess.run([sys.executable, "-I", "-c", script], capture_output=True, text=True, check=True).stdout
    assert not {unwanted, "appswitch.control.validation"} & set(loaded.split())
