"""One switch for each file of tests, and new folders for each test."""

import contextlib

import pytest

from support import modes, needs
from support.switch import Switch
from system.sandbox.laptop import WAYS, Laptop
from system.sandbox.shell import Shell


@pytest.fixture(scope="module")
def own_switch(appswitch_command):
    needs.sandboxes()
    with contextlib.closing(Switch(modes.MODES[1], appswitch_command)) as switch:
        switch.up()
        yield switch


@pytest.fixture
def laptop(own_switch, python):
    with contextlib.closing(Laptop(own_switch, python)) as made:
        yield made


@pytest.fixture
def shell(laptop):
    with contextlib.closing(Shell(laptop)) as made:
        yield made


@pytest.fixture(params=WAYS)
def way(request):
    return request.param
