"""Runs the same Docker commands at the engine, in a worktree and in the main folder, and compares the results.

Each copy runs while the engine has another's objects of the same names, and must leave those as they are.
To try other sequences, set APPSWITCH_TEST_SEEDS to numbers such as `7 8 9`.
"""

import difflib
import itertools
import json
import os
import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

import pytest

from external.containers import sequences
from external.containers.desk import Desk
from external.containers.images import BOX

pytestmark = pytest.mark.starts_first

QUICK = {"app.toml": 'docker = true\n[worker]\nrun = "sleep 3600"\nready = "start"\n'}
SEEDS = [int(seed) for seed in os.environ.get("APPSWITCH_TEST_SEEDS", "3 5").split()]
WIPE = "docker ps -aq | xargs -r docker rm -f; docker volume ls -q | xargs -r docker volume rm; docker network prune -f"
TAGGED = "docker images --format '{{.Repository}}:{{.Tag}} {{.ID}}'"
UNTAG = f"{TAGGED} | grep /my- | cut -d ' ' -f 1 | xargs -r docker rmi -f"
#: Commands whose results have differed. They follow the opening of a sequence, which makes web, store, data and front.
FOUND = [
    "docker inspect library/redis",
    "docker kill missing",
    "docker volume rm -f missing",
    "docker ps -f volume=/data --format {{.Names}}; docker ps -af volume=/data --format {{.Names}}",
    "docker network create bridge",
    "docker rename web w",
    f"docker create --volumes-from missing {BOX}",
    "t=$(date +%s.%N); docker volume create; docker events --since $t --until $(date +%s.%N) --format {{.Type}}",
    f"docker create --name web -v spare:/data {BOX}; docker volume ls -qf name=spare",
    f"docker create --name web.2 --label keep --stop-signal KILL {BOX}; docker start store",
    f"docker run --name task --network missing {BOX}",
    "docker inspect bridge store task",
    f"docker create --name job {BOX}; docker container prune -f --filter 'label!=keep' --filter until=-1h",
]
#: The number of commands that one shell runs, so that it ends within the tests' deadline.
BATCH = 20


def results(run: Callable[[str], str], commands: Sequence[str]) -> list[list[str]]:
    """Return the exit code and the comparable output of each command."""
    found = []
    for batch in itertools.batched(commands, BATCH, strict=False):
        script = "".join(f'({command}) 2>&1; echo "@@ $?"\n' for command in batch)
        pairs = re.findall(r"(?s)(.*?)@@ (\d+)\n?", run(f"set +e\n{script}"))
        for command, (output, code) in zip(batch, pairs, strict=True):
            found.append([f"exit code {code}", *sequences.comparable(command, output)])
    return found


def differences(commands: Sequence[str], expected: list[list[str]], seen: list[list[str]], place: str) -> list[str]:
    report = []
    for number, (command, wanted, got) in enumerate(zip(commands, expected, seen, strict=True)):
        if wanted != got:
            changes = (line for line in difflib.ndiff(wanted, got) if line[0] in "+-")
            report += [f"{place} (+) differs from the engine (-) at {number}: {command}", *changes]
    return report


def objects(desk: Desk) -> dict[str, Any]:
    """Return the engine's description of everything but its own networks and images, by ID or name."""
    listings = {
        "container": "docker ps -aq",
        "volume": "docker volume ls -q",
        "network": "docker network ls -qf type=custom",
    }
    script = "; ".join(f"{ids} | xargs -r docker {kind} inspect -f '{{{{json .}}}}'" for kind, ids in listings.items())
    documents = map(json.loads, desk.machine.sh(script).splitlines())
    found = {each.get("Id", each["Name"]): sequences.exact_fields(each) for each in documents}
    return found | {line: {"exists"} for line in desk.machine.sh(f"{TAGGED} | grep /my- || true").splitlines()}


@contextmanager
def sparing(desk: Desk, spared: dict[str, Any], place: str, report: list[str]) -> Iterator[None]:
    """Add to `report` how the block has changed these objects."""
    yield
    after = objects(desk)
    for key, fields in spared.items():
        if changes := fields ^ after.get(key, set()):
            report += [f"{place} has changed or removed another's {key}:", *sorted(changes)[:10]]


def compare(desk: Desk, seed: int, commands: Sequence[str]) -> None:
    main = desk.project(QUICK | sequences.FILES)
    fix = main.worktree()
    report: list[str] = []
    main.sh(UNTAG)
    if buildx := os.environ.get("BUILDX_DIR"):
        main.sh(f"mkdir -p ~/.docker/cli-plugins; ln -sf {buildx}/docker-buildx ~/.docker/cli-plugins")

    expected = results(main.sh, commands)
    main.sh(UNTAG)  # a worktree would see these tags, as it sees pulled ones
    machines = objects(desk)
    fix.up()
    with sparing(desk, machines, "the worktree", report):
        report += differences(commands, expected, results(fix.inside, commands), "the worktree")

    main.up()
    worktrees = {key: fields for key, fields in objects(desk).items() if key not in machines}
    with sparing(desk, worktrees, "the main folder", report):
        main.inside(WIPE)
        report += differences(commands, expected, results(main.inside, commands), "the main folder")

    mains = {key: fields for key, fields in objects(desk).items() if key not in worktrees}
    with sparing(desk, mains, "wiping the worktree", report):
        fix.inside(WIPE)
    if left := {key for key in objects(desk).keys() - mains.keys() if "/my-" not in key}:
        report.append(f"wiping the worktree has left {left}")

    if report:
        listing = [f"{number:3} {command}" for number, command in enumerate(commands)]
        pytest.fail("\n".join([*report, f"The sequence of seed {seed}:", *listing]), pytrace=False)


@pytest.mark.slow
@pytest.mark.security
def test_a_short_sequence_has_the_engines_results_in_each_copy(desk):
    compare(desk, 0, sequences.generate(0, 20, FOUND))


@pytest.mark.extended
@pytest.mark.parametrize("seed", SEEDS)
def test_a_long_sequence_has_the_engines_results_in_each_copy(desk, seed):
    compare(desk, seed, sequences.generate(seed, 150))
