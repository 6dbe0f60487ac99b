"""One host for all tests of a module, whose programs are an ordinary user's, and folders on it."""

from contextlib import closing

import pytest

from support import modes
from support.hosts import Hosts
from system.app.folders import Folder


def _host(appswitch_command, mode):
    if modes.MYSELF.uid != 0:
        pytest.skip("network namespaces for hosts need root")
    with closing(Hosts(1, appswitch_command, mode=mode)) as lab:
        lab[0].up("--workers", "2")
        yield lab[0]


@pytest.fixture(scope="module")
def own_host(appswitch_command):
    yield from _host(appswitch_command, modes.MODES[1])


@pytest.fixture(scope="module")
def roots_host(appswitch_command):
    yield from _host(appswitch_command, modes.MODES[2])


@pytest.fixture
def folder_on(python):
    made = []

    def make(host, name, *arguments):
        made.append(Folder(host, python, name, *arguments))
        return made[-1]

    yield make
    for one in made:
        one.close()
