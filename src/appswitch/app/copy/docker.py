"""The options `--docker` and `--no-docker`, which give each copy its own containers and data."""

import os
import re
from pathlib import Path

from appswitch.app import docker_plan
from appswitch.app.copy import planning
from appswitch.app.copy.locate import Copy
from appswitch.app.file import releases
from appswitch.app.plan import Plan
from appswitch.app.store import checkouts, docker_status
from appswitch.app.store.records import CopyRecord
from appswitch.app.store.state import StateDir
from appswitch.control import state_homes
from appswitch.control.errors import SwitchError
from appswitch.features.docker import contexts, housekeeping
from appswitch.features.docker.names import Names
from appswitch.features.docker.settings import DockerSettings
from appswitch.text.diagnostics import print_stderr, warn

#: sun_path holds 108 bytes, including the terminating NUL (unix(7)).
_MAX_SOCKET_PATH = 107
_DOCKER_COMMAND = re.compile(r"(?<![\w.-])docker(-compose)?(\s|$)")
_COMPOSE_PATTERNS = ("*compose*.y*ml", "*/*compose*.y*ml")


def check_choice(copy: Copy, plan: Plan) -> None:
    """Raise SwitchError if the option of `up` cannot apply, before anything is changed."""
    if copy.choices.docker and plan.sandbox:
        raise SwitchError(
            "a sandbox cannot have --docker, because a container could lead out of it: leave one of them out, or "
            "start the services outside, and name their ports with --host-ports"
        )


def is_wanted(copy: Copy, plan: Plan) -> bool:
    """Return whether the options, what is remembered, or the file ask for it. Raises SwitchError."""
    if plan.sandbox:
        return False
    choice = _remembered(copy) if copy.choices.docker is None else copy.choices.docker
    return plan.asks_for_docker if choice is None else choice


def added(copy: Copy, plan: Plan, state: StateDir, record: CopyRecord) -> Plan:
    """Return the plan with the copy's own Docker, if it is to have that. Raises SwitchError."""
    if not is_wanted(copy, plan):
        return plan
    if docker_plan.proxy_label(plan) in (part.label for part in plan.parts.values()):
        raise SwitchError(f"with --docker, {docker_plan.PROXY_PART} is the name of the proxy: rename that part")
    socket_path = docker_status.socket_path(state)
    if len(os.fsencode(socket_path)) > _MAX_SOCKET_PATH or not re.fullmatch(r"[^%?#]+", socket_path):
        raise SwitchError(f"Docker cannot use a socket in {state.home}: set XDG_STATE_HOME to a short, plain path")
    engine = contexts.find_engine(planning.environment())
    contexts.check_engine(engine)
    owner = copy.copies.registry.use_docker(record, engine).docker_owner
    state_homes.record(state.home, state.run_dir, permanently=True)  # so that every sandbox can hide the socket
    root = releases.real(checkouts.around(copy.file.parent).root)
    return docker_plan.added(plan, DockerSettings(socket_path, engine, owner, str(root)))


def of_running(copy: Copy, plan: Plan, state: StateDir | None, *, is_strict: bool) -> Plan:
    """Return the plan with the Docker that a copy's runner has. With `is_strict`, it must have one that is wanted."""
    if plan.sandbox is None and state and state.has_runner() and (status := docker_status.read(state)):
        return docker_plan.added(plan, status.settings)
    if is_strict and is_wanted(copy, plan):
        raise SwitchError(
            f"{plan.name} does not have its own Docker yet, so this command could change another copy's containers: "
            "run `appswitch app up` first"
        )
    return plan


def remember(copy: Copy, plan: Plan, state: StateDir) -> None:
    """Remember the option of `up`, and say what it means for this copy, or that it would help. Raises SwitchError."""
    if plan.sandbox:  # its programs can rewrite the files that tell its repository
        if plan.asks_for_docker:
            warn("docker = true has no effect in a sandbox, because a container could lead out of it")
        return
    if (choice := copy.choices.docker) is not None:
        stored = choice if choice or plan.asks_for_docker else None
        copy.copies.settings_of(copy.file.parent).update(lambda values: values._replace(docker=stored))
    if plan.docker is None:
        if plan.asks_for_docker:
            print_stderr("docker = true has no effect (`--no-docker` is remembered until `--docker`)")
        elif choice is None and not state.has_runner() and _uses_docker(plan):
            print_stderr("this project uses Docker: to give each copy its own containers and data, add --docker")
        return
    whose = "has its own containers" if Names(plan.docker.owner).is_separate else "keeps this folder's containers"
    origin = " (remembered until `--no-docker`)" if _remembered(copy) else ""
    print_stderr(
        f"{plan.name} {whose}{origin}. A plain terminal is outside the copy: only its parts and "
        "`appswitch app run -- docker …` are separated"
    )
    if not state.has_runner():
        for warning in housekeeping.first_warnings(plan.docker, {plan.docker.root, os.path.dirname(plan.file)}):
            warn(warning)


def _remembered(copy: Copy) -> bool | None:
    return copy.copies.settings_of(copy.file.parent).read().docker


def _uses_docker(plan: Plan) -> bool:
    if any(_DOCKER_COMMAND.search(" ".join(part.command)) for part in plan.parts.values()):
        return True
    folder = Path(plan.file).parent
    try:
        return any(any(folder.glob(pattern)) for pattern in _COMPOSE_PATTERNS)
    except OSError:
        return False
