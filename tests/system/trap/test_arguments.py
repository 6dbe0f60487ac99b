"""Arguments of trapped calls are checked as the kernel does, no more strictly and in its order."""

from collections.abc import Callable
from typing import Any

import pytest

from support import modes
from support.switch import Switch

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("mode", modes.possible()[:1], ids=str, indirect=True)
def test_errors_are_the_kernels(switch: Switch, native: Callable[..., Any], play: Callable[..., Any]) -> None:
    expected = native("arguments.py")
    for how in ({"options": ("--transport", "unix")}, {"options": ("--transport", "tcp")}, {"nested": True}):
        seen = play(switch, "arguments.py", **how)
        found = [
            f"{call}({arguments}): natively {said}, here {seen[call].get(arguments)}"
            for call in expected
            for arguments, said in expected[call].items()
            if seen[call].get(arguments) != said
        ]
        assert not found, "\n".join([f"{len(found)} differ with {how}", *found[:100]])
    assert sum(map(len, expected.values())) > 3000
