"""What a program of a copy with its own Docker is started with: variables, mounts and a tag. No I/O."""

from collections.abc import Mapping

from appswitch.features.docker import names, shell_variables
from appswitch.features.docker.settings import DEFAULT_SOCKET, DockerSettings
from appswitch.launch import covers
from appswitch.launch.covers import Covers
from appswitch.model.apps import app_tags

#: With more published ports than this, the tag names all.
_MAX_PORTS = 10


def environment(settings: DockerSettings, shell: Mapping[str, str], variables: Mapping[str, str]) -> dict[str, str]:
    """Return the environment of `appswitch run`. In the main folder, a part's `variables` may choose another engine."""
    env = {**shell, **variables}
    if not names.is_main(settings.owner) or variables.keys().isdisjoint(shell_variables.CHOOSING):
        env = settings.environment(env)
    locks = [(folder, settings.lock_folder) for folder in compose_locks(env)]
    return env | covers.encode([*socket_covers(settings), *locks])


def socket_covers(settings: DockerSettings) -> Covers:
    """Return the mounts that keep a client in the copy even if it has lost DOCKER_HOST."""
    targets = [settings.engine] if names.is_main(settings.owner) else [settings.engine, DEFAULT_SOCKET]
    return [(target, settings.socket) for target in dict.fromkeys(targets) if target]


def compose_locks(env: Mapping[str, str]) -> list[str]:
    """Return the folder in which Compose locks a project, if these variables name one."""
    if runtime_dir := env.get("XDG_RUNTIME_DIR"):
        return [f"{runtime_dir}/docker-compose"]
    return [f"{env['HOME']}/.docker/docker-compose"] if env.get("HOME") else []


def other_ports(settings: DockerSettings) -> str:
    """Return the value of `app_tags.OTHERS_PORTS`, or "" if the programs need none."""
    if names.is_main(settings.owner):
        return ""
    if settings.is_expected or len(settings.other_ports) > _MAX_PORTS:
        return app_tags.ALL_PORTS
    return ".".join(map(str, settings.other_ports))
