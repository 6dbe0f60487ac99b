"""Modes and a default-deny policy that the tests of policy share."""

import pytest

from support import modes

ROOT, OWN, SHARED = modes.MODES
DENY = "default = 'deny'\n"


def only(*wanted):
    return pytest.mark.parametrize("mode", [mode for mode in wanted if mode in modes.possible()], ids=str)
