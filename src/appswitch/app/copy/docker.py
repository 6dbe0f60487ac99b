"""Decides whether a copy has its own Docker containers and data. It has by default, wherever Docker is installed.

With `--docker` or `docker = true` that is *asked for*, and whatever prevents it is an error. By default, the copy then
starts without, or its socket refuses each client.
"""

import re
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from appswitch.app import docker_plan
from appswitch.app.copy import data_source, planning
from appswitch.app.copy.locate import Copy
from appswitch.app.copy.placement import CopyPlacement
from appswitch.app.plan import Plan
from appswitch.app.store import docker_folders, docker_owners, docker_status
from appswitch.app.store.records import CopyRecord
from appswitch.app.store.state import StateDir
from appswitch.control.errors import SwitchError
from appswitch.features.docker import contexts, names
from appswitch.features.docker.settings import DockerError, DockerSettings
from appswitch.launch import confine
from appswitch.util.text.diagnostics import print_stderr, warn

_DOCKER_COMMAND = re.compile(r"(?<![\w.-])docker(-compose)?(\s|$)")


def check_choice(copy: Copy, plan: Plan) -> None:
    """Raise SwitchError if the option of `up` cannot apply, before anything is changed."""
    if copy.choices.docker and plan.sandbox:
        raise SwitchError(
            "a sandbox cannot have --docker, because a container could lead out of it: leave one of them out, or "
            "start the services outside, and name their ports with --host-ports"
        )
    data_source.check_choice(copy, plan)


def choice_of(copy: Copy, plan: Plan) -> bool | None:
    """Return whether the options, what is remembered, or the file ask for it, or None for the default."""
    if plan.sandbox:
        return False
    choice = _remembered(copy) if copy.choices.docker is None else copy.choices.docker
    return True if choice is None and plan.asks_for_docker else choice


def added(copy: Copy, plan: Plan, placement: CopyPlacement, *, distributed: bool) -> Plan:
    """Return the plan with the copy's own Docker, if it is to have that, and choose its data. Raises SwitchError."""
    state, record, choice = placement.state, placement.record, choice_of(copy, plan)
    is_installed = choice is not False and contexts.is_installed(planning.environment())
    is_expected = bool(choice or record.docker_owner) or (is_installed and _uses_docker(plan))
    was_confined = placement.previous is not None and placement.previous.origin.is_sandboxed
    is_kept = state.has_runner() and not placement.replaced and not was_confined
    is_inside = confine.is_nested()  # then the copy's own socket answers for the engine
    if choice is None and is_kept and (is_inside or not (is_installed and is_expected)):  # a restart would gain nothing
        plan = of_running(copy, plan, state)
        data_source.assign(copy, plan, placement, plan.docker)
        return plan
    if choice:
        _check_possible(plan, state, distributed=distributed)
    is_wanted = choice or (is_installed and not distributed)
    settings = _settings(copy, record, state, plan.env) if is_wanted else None
    data_source.assign(copy, plan, placement, settings)
    if settings is None:
        return plan
    if is_expected and not (settings.refusal or is_inside or contexts.is_asleep(settings.engine)):
        with suppress(DockerError):  # the engine is down, so the runner does that later
            settings, notice = docker_owners.settle(copy.copies.registry, settings)
            if notice:
                print_stderr(notice)
    projects = sorted(docker_folders.projects(Path(settings.root), record.subfolder)) if is_expected else []
    return docker_plan.added(plan, settings._replace(is_expected=is_expected, projects=tuple(projects)))


def of_running(copy: Copy, plan: Plan, state: StateDir | None, *, is_strict: bool = False) -> Plan:
    """Return the plan with the Docker that a copy's runner has. With `is_strict`, it must if that is asked for."""
    if plan.sandbox is None and state and state.has_runner() and (status := docker_status.read(state)):
        return docker_plan.added(plan, status.settings)
    if is_strict and choice_of(copy, plan):
        raise SwitchError(
            f"{plan.name} does not have its own Docker yet, so this command could change another copy's containers: "
            "run `appswitch app up` first"
        )
    return plan


def unserved(copy: Copy, plan: Plan, state: StateDir) -> Plan:
    """Return the plan for a command in a copy whose socket no runner serves. In a separate copy, Docker then fails."""
    if plan.docker or choice_of(copy, plan) is False or not contexts.is_installed(planning.environment()):
        return plan
    settings = _settings(copy, _record_of(copy, state), state, plan.env)
    if settings is None or names.is_main(settings.owner):
        return plan
    if _uses_docker(plan):
        warn(f"Docker fails in this command, because {plan.name} does not have its own yet: run `appswitch app up`")
    return plan._replace(docker=settings)


def terminal_socket(copy: Copy, state: StateDir) -> str | None:
    """Return the socket for a plain terminal, if the copy has its own Docker whenever it is up on one host.

    This loads none of its files. Raises SwitchError.
    """
    is_confined = copy.copies.confinements.confined_folder(copy.file.parent) is not None
    if is_confined or _remembered(copy) is False or not contexts.is_installed(planning.environment()):
        return None
    if (settings := _settings(copy, _record_of(copy, state), state, {})) is None:
        return None
    docker_status.check_address(state)
    if (status := docker_status.read(state)) and status.settings.root == settings.root:
        with suppress(OSError):  # a runner of the previous release has made no link
            docker_status.link_for_terminal(settings)
    return docker_status.terminal_path(settings)


def remember(copy: Copy, plan: Plan) -> None:
    """Remember the option of `up`, and say if a project that uses Docker shares it. Raises SwitchError."""
    if plan.sandbox:  # its programs can rewrite the files that tell its repository
        if plan.asks_for_docker:
            warn("docker = true has no effect in a sandbox, because a container could lead out of it")
        return
    data_source.remember(copy, plan)
    if (choice := copy.choices.docker) is not None:
        copy.copies.settings_of(copy.file.parent).update(lambda values: values._replace(docker=choice))
    if _remembered(copy) is False and (plan.asks_for_docker or _uses_docker(plan)):
        print_stderr("all copies share Docker's containers and data (`--no-docker` is remembered until `--docker`)")
    elif plan.docker and plan.docker.refusal and plan.docker.is_expected:
        warn(plan.docker.refusal)


def _check_possible(plan: Plan, state: StateDir, *, distributed: bool) -> None:
    """Raise SwitchError if a copy cannot have the Docker that is asked for."""
    if docker_plan.proxy_label(plan) in (part.label for part in plan.parts.values()):
        raise SwitchError(f"with --docker, {docker_plan.PROXY_PART} is the name of the proxy: rename that part")
    docker_status.check_address(state)
    contexts.check_engine(contexts.find_engine(planning.environment()))
    if distributed:
        raise SwitchError(
            f"{plan.name} is spread over several hosts, each of which would have its own containers and data: run "
            "it on one host, or add --no-docker to `appswitch app up`"
        )


def _record_of(copy: Copy, state: StateDir) -> CopyRecord:
    as_name = "" if copy.name == copy.confiner.default_name() else copy.name
    return copy.copies.registry.find_or_draft(copy.file, as_name, state.home)


def _settings(copy: Copy, record: CopyRecord, state: StateDir, variables: Mapping[str, str]) -> DockerSettings | None:
    """Return the presumed settings, or None for a main folder whose engine cannot be separated."""
    engine, problem = contexts.examine({**planning.environment(), **variables})
    settings = docker_owners.presumed(copy.copies.registry, record, docker_status.socket_path(state), engine)
    if not problem:
        return settings
    refusal = f"{copy.name} would share the main folder's containers and data, because {problem} to `appswitch app up`"
    return None if names.is_main(settings.owner) else settings._replace(refusal=refusal)


def _remembered(copy: Copy) -> bool | None:
    return copy.copies.settings_of(copy.file.parent).read().docker


def _uses_docker(plan: Plan) -> bool:
    """Return whether the project is seen to use Docker. Any other is treated alike once it calls Docker."""
    if any(_DOCKER_COMMAND.search(" ".join(part.command)) for part in plan.parts.values()):
        return True
    return bool(docker_folders.compose_files(Path(plan.file).parent))
