"""Calls that few programs make have the kernel's results."""

import pytest

pytestmark = pytest.mark.extended


def test_unusual_calls_are_as_natively(switch, compare):
    compare(switch, "unusual.py", nested=True)
    for options in (("--transport=unix",), ("--transport=tcp", "--generator=ptrace")):
        compare(switch, "unusual.py", options=options, differing=("unsent_bytes",))  # a Unix socket does not count them
