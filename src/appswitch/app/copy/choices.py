"""What the command line of `appswitch app` says, as values. None stands for an option that was not given."""

from collections.abc import Sequence
from enum import Enum, auto
from pathlib import Path
from typing import NamedTuple

from appswitch.model.options.host_ports import HostPorts


class Intent(Enum):
    """The subcommands that may start parts. Only `up` renames a copy, and `run` replaces none while one fits."""

    UP = auto()
    RESTART = auto()
    RUN = auto()


class SandboxChoices(NamedTuple):
    """The options of `up` for the folder's sandbox. Each replaces the remembered value, and `none` is an empty list."""

    is_on: bool | None = None  # --sandbox or --no-sandbox
    read: Sequence[str] | None = None
    write: Sequence[str] | None = None
    hide: Sequence[str] | None = None
    pass_env: Sequence[str] | None = None
    egress_allow: Sequence[str] | None = None
    egress_report: bool | None = None
    egress_proxy: str | None = None
    egress_proxy_password_file: str | None = None
    accept_changes: bool | None = None

    def given(self) -> list[str]:
        """Return the names of the given options that need a sandbox."""
        return [f"--{name.replace('_', '-')}" for name in self._fields[1:] if getattr(self, name) is not None]


class Choices(NamedTuple):
    """The options that choose a copy, and those that change it."""

    run_dir: str | None = None  # --run-dir or --switch
    path: str | None = None  # --file
    name: str | None = None  # --as
    env_files: Sequence[Path] | None = None
    host_ports: HostPorts | None = None
    expose: Sequence[str] = ()  # as they were typed
    docker: bool | None = None
    setup: str | None = None  # "" for none
    data_from: str | None = None  # the name of a copy, or "" for none
    sandbox: SandboxChoices = SandboxChoices()
    only: bool = False
    forget_parts: bool = False
    force: bool = False
