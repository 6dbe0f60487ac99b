"""The options of `appswitch run` as keyword arguments, and the command lines that they become."""

import os
from collections.abc import Mapping, Sequence
from typing import Literal, TypedDict

from appswitch.util.installation import interpreter, script
from appswitch.util.text.similar import similar_names

StrPath = str | os.PathLike[str]
Texts = str | Sequence[str]
Ports = int | str | Sequence[int | str]
Paths = StrPath | Sequence[StrPath]

#: The name of the tests under `pytest --appswitch`, and of programs without a name. They all share one localhost.
DEFAULT_NAME = "tests"


class RunOptions(TypedDict, total=False):
    """The options of `appswitch run`, as keyword arguments.

    Each keyword stands for the option of the same name, so `wait_for` is `--wait-for`. An option that can be repeated
    takes a list. A duration takes a number of seconds, or text such as `"2m"`.

    An empty list leaves the option out, except that `egress_allow=[]` allows nothing outside.
    """

    name: str
    ip: str
    hostname: str
    tag: Texts
    user: str | int
    wait_for: Texts
    wait_timeout: float | str
    wait_in_background: bool
    link: Texts
    hosts_cache: bool
    host_port: Ports
    transport: Literal["auto", "tcp", "unix", "no-unix"]
    open: Ports
    forward: bool
    expose: Ports
    at: Texts
    balance: Literal["round-robin", "random", "spread", "least-connections", "hash"]
    weight: int
    exclusive_ports: bool
    health: str
    health_interval: float | str
    health_timeout: float | str
    health_failures: int
    health_successes: int
    health_cut: float | str
    egress: Literal["allow", "gateway", "deny"]
    egress_allow: Texts
    egress_audit: bool
    egress_report: bool
    egress_proxy: str
    egress_proxy_password_file: StrPath
    direct_dns: bool
    profile: str
    sandbox: bool
    read: Paths
    write: Paths
    hide: Paths
    home: StrPath
    leftovers: Literal["auto", "stop", "keep"]
    share_processes: bool
    pass_env: Texts
    env_prefix: str
    workdir: StrPath
    generator: Literal["auto", "seccomp", "ptrace", "kernel"]
    restart_calls: Literal["auto", "always", "never"]
    trap_epoll: Literal["auto", "always", "never"]
    allow_renames: bool
    io_uring: bool
    trace: bool | StrPath


def with_name(options: RunOptions) -> RunOptions:
    """Give a program a name if it has none, because the switch is asked about programs by name."""
    if "name" in options:
        return options
    if "ip" in options:
        return {**options, "name": "ip-" + options["ip"].encode().hex()}
    return {"exclusive_ports": True, **options, "name": DEFAULT_NAME}


def flags(options: Mapping[str, object]) -> list[str]:
    """Return the flags of `run` for these options. Raises TypeError for an unknown one."""
    words = []
    for key, value in options.items():
        if key not in RunOptions.__optional_keys__:
            similar = similar_names(key, sorted(RunOptions.__optional_keys__))
            advice = f"did you mean {similar[0]!r}?" if similar else "see `appswitch run --help`"
            raise TypeError(f"unknown option {key!r}: {advice}")
        flag = "--" + key.replace("_", "-")
        items = value if isinstance(value, Sequence) and not isinstance(value, str) else [value]
        if key == "egress_allow" and items is value:
            items = [item for item in items if item is not None and item is not False] or ["none"]
        for item in items:
            if item is True:
                words.append(flag)
            elif item is not False and item is not None:
                words.append(f"{flag}={os.fspath(item) if isinstance(item, os.PathLike) else item}")
    return words


def appswitch_command() -> list[str]:
    """Return this installation's `appswitch`. Its script is preferred, for the launcher and the AppArmor profile."""
    if path := script.find():
        return [path]
    return interpreter.command(["-P", "-m", "appswitch"], ())
