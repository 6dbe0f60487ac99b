"""The fuzzer finds a fault behind several comparisons, but only with the guidance of branches."""

import pytest
from fuzz.guided import Fuzzer

TRIES = 100_000


def parser_with_a_fault(data):
    if data[:1] == b"G":  # noqa: SIM102  # each comparison needs a branch of its own
        if data[1:2] == b"\x91":  # noqa: SIM102
            if data[2:6] == b"deep":
                raise ZeroDivisionError


def fuzz(watched):
    with Fuzzer(parser_with_a_fault, watched, [b"seed-of-text"], seed=1) as fuzzer:
        for _ in range(TRIES):
            fuzzer.run(fuzzer.next_input())


def test_a_fault_is_found():
    with pytest.raises(ZeroDivisionError):
        fuzz(__file__)


@pytest.mark.tooling
def test_it_is_not_found_without_guidance():
    fuzz("/nowhere")
