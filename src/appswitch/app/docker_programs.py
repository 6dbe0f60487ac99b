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
    return env | covers.encode([*socket_covers(settings), *lock_covers(settings, env)])


def socket_covers(settings: DockerSettings) -> Covers:
    """Return the mounts that keep a client in the copy even if it has lost DOCKER_HOST."""
    targets = [settings.engine] if names.is_main(settings.owner) else [settings.engine, DEFAULT_SOCKET]
    return [(target, settings.socket) for target in dict.fromkeys(targets) if target]


def lock_covers(settings: DockerSettings, env: Mapping[str, str]) -> Covers:
    """Return the mounts that give a separate copy its own locks of `docker compose watch`, starting with a folder.

    Some releases of Compose put a lock directly into the runtime directory, where only that file can be covered.
    """
    if names.is_main(settings.owner) or not settings.is_expected:
        return []
    if not (runtime_dir := env.get("XDG_RUNTIME_DIR")):
        return [(f"{env['HOME']}/.docker/docker-compose", settings.lock_folder)] if env.get("HOME") else []
    files = [(f"{runtime_dir}/{name}.pid", f"{settings.lock_folder}/{name}.pid") for name in settings.projects]
    return [(f"{runtime_dir}/docker-compose", settings.lock_folder), *files]


def other_ports(settings: DockerSettings) -> str:
    """Return the value of `app_tags.OTHERS_PORTS`, or "" if the programs need none."""
    if names.is_main(settings.owner):
        return ""
    if settings.is_expected or len(settings.other_ports) > _MAX_PORTS:
        return app_tags.ALL_PORTS
    return ".".join(map(str, settings.other_ports))
