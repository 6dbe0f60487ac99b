"""Players of programs, one native and one a transport, that every test here uses."""

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from support.modes import Mode
from support.switch import Switch

from .lanes import TRANSPORTS, VIP, Lane, Lanes, native_lane


@pytest.fixture(scope="session")
def player(public: Path) -> Path:
    """The player where every user can read it."""
    target = public / "player"
    shutil.copytree(Path(__file__).with_name("player"), target, ignore=shutil.ignore_patterns("__pycache__"))
    for path in (target, *target.iterdir()):
        path.chmod(0o755)
    return target


@pytest.fixture
def first_ports() -> list[str]:
    """The ports that the players bind first in each program. By default, the kernel chooses them."""
    return []


@pytest.fixture
def lanes(mode: Mode, switch: Switch, python: str, player: Path, first_ports: list[str]) -> Iterator[Lanes]:
    native = native_lane(python, player, first_ports)
    # These players have one virtual IP, so each needs ports of its own.
    switched = {
        transport: Lane(
            switch.command_line([python, player / "main.py", *own_ports], ip=VIP, options=("--transport", transport)),
            env=switch.environment(),
            cwd=switch.work,
            **mode.program_owner.popen_arguments(),
        )
        for transport, own_ports in zip(TRANSPORTS, (first_ports[::2], first_ports[1::2]), strict=True)
    }
    yield Lanes(native, switched)
    for lane in (native, *switched.values()):
        lane.close()
