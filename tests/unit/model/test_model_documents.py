"""Documents as JSON with an indent."""

import json
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from appswitch.text.documents import indented

VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(),
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(st.text(), inner, max_size=4),
)


@given(VALUES)
def test_output_equals_that_of_the_json_module(value: Any) -> None:
    assert indented(value) == json.dumps(value, indent=2)


@pytest.mark.parametrize("value", [(), (1, "a"), [()], {"a": (1, [2])}, float("inf"), 1 << 70, "\ud800\n\x7f"])
def test_rare_values_fall_back_to_the_json_module(value: Any) -> None:
    assert json.loads(indented(value)) == json.loads(json.dumps(value))
