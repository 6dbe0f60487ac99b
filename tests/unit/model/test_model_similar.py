"""Suggestions for mistyped names."""

import pytest

from appswitch.util.text.similar import similar_names


@pytest.mark.parametrize(
    ("word", "expected"), [("wbe", ["web"]), ("bd", ["db"]), ("paymnts", ["payments"]), ("other", []), ("", [])]
)
def test_the_nearest_name(word, expected):
    assert similar_names(word, ["db", "payments", "web"], cutoff=0.7) == expected
