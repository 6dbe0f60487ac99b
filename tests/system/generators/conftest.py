"""The generators that the conformance suite runs under, and switches for them."""

from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest

from support.modes import Mode, Person
from system.generators.under import (
    KERNEL,
    PTRACE,
    SECCOMP,
    UNDER_LISTENER,
    Actors,
    Generator,
    GeneratorSwitch,
    actors_of,
)
from system.service.sharing import actor_file, shared_mode

__all__ = ["actor_file", "shared_mode"]

GENERATORS = [SECCOMP, PTRACE, UNDER_LISTENER, pytest.param(KERNEL, marks=pytest.mark.slow)]

Command = Callable[[Person], Path]


@pytest.fixture(scope="module", params=GENERATORS, ids=str)
def each_generator(request: pytest.FixtureRequest) -> Generator:
    chosen: Generator = request.param
    return chosen


@pytest.fixture(scope="module")
def shared(
    each_generator: Generator, shared_mode: Mode, appswitch_command: Command, c_program: Callable[..., Path]
) -> Iterator[GeneratorSwitch]:
    """A switch for each generator and mode, which the tests of a file share."""
    with closing(GeneratorSwitch(shared_mode, appswitch_command, each_generator, c_program)) as switch:
        switch.up()
        yield switch


@pytest.fixture
def actor(shared: GeneratorSwitch, actor_file: Path, python: str) -> Iterator[Actors]:
    with actors_of(shared, actor_file, python) as start:
        yield start


@pytest.fixture
def generator() -> Generator:
    """That of `switch`, unless a test has a parameter of this name."""
    return PTRACE


@pytest.fixture
def switch(
    generator: Generator, mode: Mode, appswitch_command: Command, c_program: Callable[..., Path]
) -> Iterator[GeneratorSwitch]:
    """A switch of the test's own."""
    with closing(GeneratorSwitch(mode, appswitch_command, generator, c_program)) as made:
        made.up()
        yield made


@pytest.fixture
def own_actor(switch: GeneratorSwitch, actor_file: Path, python: str) -> Iterator[Actors]:
    with actors_of(switch, actor_file, python) as start:
        yield start
