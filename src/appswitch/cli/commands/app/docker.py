"""The options `--docker` and `--no-docker` of `appswitch app`, which give each copy its own containers and data."""

import os
import re
from pathlib import Path
from typing import Any

from appswitch import formats
from appswitch.app import docker_plan
from appswitch.app.file import git_layout, loader, releases
from appswitch.app.plan import Plan
from appswitch.app.store import docker_status, identity
from appswitch.app.store.identity import Fate, GitCheckout, Record
from appswitch.app.store.remembered import RememberedSetting, SettingKind
from appswitch.app.store.state import StateDir
from appswitch.cli.commands.app import copy as app_copy
from appswitch.cli.commands.app import switches
from appswitch.cli.main import print_status, print_stderr, warn
from appswitch.cli.parsing.options import Option, UsageError, Values
from appswitch.control import state_homes
from appswitch.control.errors import SwitchError
from appswitch.features.docker import contexts, housekeeping
from appswitch.features.docker.names import OWNER_LABEL, Names, name_of
from appswitch.features.docker.settings import DockerError, DockerSettings, Document

ON = Option("--docker", "", "give each copy its own Docker containers and data; remembered for all worktrees")
OFF = Option("--no-docker", "", "end that; the copies' containers and volumes are kept")
REMOVE = Option("--docker", "", "also remove the containers, volumes and networks of removed worktrees")
_SETTING = SettingKind(
    "docker-options", "the choice of --docker", f"give {ON.name} or {OFF.name} to `appswitch app up`"
)
#: sun_path holds 108 bytes, including the terminating NUL (unix(7)).
_MAX_SOCKET_PATH = 107
_DOCKER_COMMAND = re.compile(r"(?<![\w.-])docker(-compose)?(\s|$)")
_COMPOSE_PATTERNS = ("*compose*.y*ml", "*/*compose*.y*ml")
_ADVICE = {
    Fate.REMOVED: "its worktree was removed, so `appswitch app prune --docker` removes them",
    Fate.FOLDER_GONE: "git still has its worktree, which may have moved: if not, run `git worktree prune` first",
    Fate.REPOSITORY_GONE: "its repository was moved or removed, so only Docker's own commands remove them",
}


def check_options(values: Values, plan: Plan) -> None:
    """Raise UsageError or SwitchError if the options of `up` cannot apply, before anything is changed."""
    if values.flag(ON.name) and values.flag(OFF.name):
        raise UsageError(f"{ON.name} contradicts {OFF.name}: leave one out")
    if values.flag(ON.name) and plan.sandbox:
        raise SwitchError(
            f"a sandbox cannot have {ON.name}, because a container could lead out of it: leave one of them out, or "
            "start the services outside, and name their ports with --host-ports"
        )


def is_wanted(values: Values, plan: Plan) -> bool:
    """Return whether the options, what is remembered, or the file ask for it. Raises SwitchError."""
    if plan.sandbox:
        return False
    if values.flag(ON.name) or values.flag(OFF.name):
        return values.flag(ON.name)
    remembered = _read_choice(values, plan)
    return plan.asks_for_docker if remembered is None else remembered


def apply(values: Values, plan: Plan, copy: StateDir, *, has_default_name: bool, command: str) -> Plan:
    """Return the plan with the copy's own Docker, if it is to have that. Raises SwitchError.

    Only `up` changes a copy that runs.
    """
    if command != "up" and copy.has_runner():
        return of_running(values, plan, copy, is_strict=command == "run")
    if not is_wanted(values, plan):
        return plan
    if docker_plan.proxy_label(plan) in (part.label for part in plan.parts.values()):
        raise SwitchError(f"with {ON.name}, {docker_plan.PROXY_PART} is the name of the proxy: rename that part")
    socket_path = docker_status.socket_path(copy)
    if len(os.fsencode(socket_path)) > _MAX_SOCKET_PATH or not re.fullmatch(r"[^%?#]+", socket_path):
        raise SwitchError(f"Docker cannot use a socket in {copy.home}: set XDG_STATE_HOME to a short, plain path")
    engine = contexts.find_engine(app_copy.environment())
    contexts.check_engine(engine)
    folder = Path(plan.file).parent
    checkout = _checkout(folder)
    as_name = "" if has_default_name or plan.name == loader.default_name(Path(plan.file)) else plan.name
    homes = list(dict.fromkeys([copy.home, *switches.state_homes(values)]))
    owner = identity.establish(checkout, folder, as_name, plan.name, engine, homes)
    state_homes.record(copy.home, copy.run_dir, permanently=True)  # so that every sandbox can hide the socket
    return docker_plan.added(plan, DockerSettings(socket_path, engine, owner, str(releases.real(checkout.root))))


def of_running(values: Values, plan: Plan, copy: StateDir | None, *, is_strict: bool) -> Plan:
    """Return the plan with the Docker that a copy's runner has. With `is_strict`, it must have one that is wanted."""
    if plan.sandbox is None and copy and copy.has_runner() and (status := docker_status.read(copy)):
        return docker_plan.added(plan, status.settings)
    if is_strict and is_wanted(values, plan):
        raise SwitchError(
            f"{plan.name} does not have its own Docker yet, so this command could change another copy's containers: "
            "run `appswitch app up` first"
        )
    return plan


def prepare_up(values: Values, plan: Plan, copy: StateDir) -> None:
    """Remember the option, and say what it means for this copy, or that it would help. Raises SwitchError."""
    if plan.sandbox:  # its programs can rewrite the files that tell its repository
        if plan.asks_for_docker:
            warn("docker = true has no effect in a sandbox, because a container could lead out of it")
        return
    if values.flag(ON.name):
        _write_choice(values, plan, True)
    elif values.flag(OFF.name):
        _write_choice(values, plan, False if plan.asks_for_docker else None)
    if plan.docker is None:
        if plan.asks_for_docker:
            print_stderr(f"docker = true has no effect (`{OFF.name}` is remembered until `{ON.name}`)")
        elif not values.flag(OFF.name) and not copy.has_runner() and _uses_docker(plan):
            print_stderr(f"this project uses Docker: to give each copy its own containers and data, add {ON.name}")
        return
    whose = "has its own containers" if Names(plan.docker.owner).is_separate else "keeps this folder's containers"
    origin = f" (remembered until `{OFF.name}`)" if _read_choice(values, plan) else ""
    print_stderr(
        f"{plan.name} {whose}{origin}. A plain terminal is outside the copy: only its parts and "
        "`appswitch app run -- docker …` are separated"
    )
    if not copy.has_runner():
        for warning in housekeeping.first_warnings(plan.docker, {plan.docker.root, os.path.dirname(plan.file)}):
            warn(warning)


def stop_leftovers(copy: StateDir, timeout: float | None, unless: DockerSettings | None = None) -> None:
    """Stop the containers that a runner has left running, `unless` the next one has the same settings."""
    if (status := docker_status.read(copy)) is None or status.settings == unless:
        return
    try:
        if stopped := housekeeping.stop_containers(status.settings, timeout):
            print_stderr(f"stopped the containers {', '.join(stopped)}")
    except DockerError as error:
        warn(f"the containers of {copy.name} may still run, because {error}")
    docker_status.remove(status.settings)


def prune(values: Values) -> int:
    """List or remove what the copies of removed worktrees have left in Docker, and return the exit code."""
    exit_code = 0
    for record, path in identity.records(switches.state_homes(values)):
        if (fate := identity.fate_of(record)) is Fate.PRESENT:
            continue
        subject = f"{record.name} ({record.root})"
        try:
            objects = housekeeping.objects_of(record.engine, record.owner)
            if objects and fate is Fate.REMOVED and values.flag(REMOVE.name):
                housekeeping.remove(record.engine, objects)
                print_status(f"removed from Docker what {subject} had: {_listed(record, objects)}")
            elif objects:
                label = f"their label is {OWNER_LABEL}={record.owner}"
                print_status(f"{subject} has left in Docker: {_listed(record, objects)}; {label}; {_ADVICE[fate]}")
                continue
            if fate is Fate.REMOVED:
                path.unlink(missing_ok=True)
        except (DockerError, OSError) as error:
            code = print_stderr(f"what {subject} has left in Docker remains, because {error}", 1)
            exit_code = max(exit_code, code if values.flag(REMOVE.name) else 0)
    return exit_code


def _listed(record: Record, objects: dict[str, list[Document]]) -> str:
    names = Names(record.owner)
    return "; ".join(f"{kind} {', '.join(names.shown(name_of(row)) for row in rows)}" for kind, rows in objects.items())


def _checkout(folder: Path) -> GitCheckout:
    if releases.link_in(folder):  # each release may be a clone of its own
        return GitCheckout(folder)
    if worktree := git_layout.linked_worktree(folder):
        return GitCheckout(worktree[0], worktree[1].resolve(), worktree[2])
    root = next((each for each in (folder, *folder.parents) if os.path.isdir(each / ".git")), None)
    return (
        GitCheckout(folder) if root is None else GitCheckout(root, (root / ".git").resolve(), (root / ".git").resolve())
    )


def _uses_docker(plan: Plan) -> bool:
    if any(_DOCKER_COMMAND.search(" ".join(part.command)) for part in plan.parts.values()):
        return True
    folder = Path(plan.file).parent
    try:
        return any(any(folder.glob(pattern)) for pattern in _COMPOSE_PATTERNS)
    except OSError:
        return False


def _read_choice(values: Values, plan: Plan) -> bool | None:
    """Return what is remembered. That follows a repository which has moved, or its copies would share their data."""
    repository, homes = git_layout.repository(Path(plan.file).parent), switches.state_homes(values)
    setting = RememberedSetting.around(_SETTING, Path(plan.file).parent, homes)
    if not setting.exists():
        for former in (RememberedSetting(_SETTING, path, homes) for path in identity.former_places(repository, homes)):
            if (choice := former.read(_decode)) is not None:
                _write_choice(values, plan, choice)
                former.write(None)
                return choice
    return setting.read(_decode)


def _write_choice(values: Values, plan: Plan, choice: bool | None) -> None:
    repository, homes = git_layout.repository(Path(plan.file).parent), switches.state_homes(values)
    for former in identity.former_places(repository, homes) if choice is None else ():
        RememberedSetting(_SETTING, former, homes).write(None)
    fields = None if choice is None else {"version": formats.DOCKER_OPTION_FILE, "docker": choice}
    RememberedSetting.around(_SETTING, Path(plan.file).parent, homes).write(fields)


def _decode(fields: Any) -> bool:
    if fields["version"] != formats.DOCKER_OPTION_FILE or not isinstance(choice := fields["docker"], bool):
        raise ValueError("it has another version")
    return choice
