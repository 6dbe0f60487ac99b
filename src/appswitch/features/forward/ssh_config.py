"""Reads the user's ssh settings, and chooses options with which no ssh on the way becomes a ControlMaster.

ssh passes no option on to the ssh of a jump host. So each `ProxyJump` becomes a `ProxyCommand` that has the options.
"""

from __future__ import annotations

import os
import pwd
import re
import shlex
import subprocess
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

#: Seconds for a TCP handshake and the server's banner, unless the user has set a limit.
_CONNECT_TIMEOUT = 20
#: The jump hosts beyond this number are left to ssh.
_MAX_JUMPS = 5
#: Seconds for the agent to list its keys.
_AGENT_TIMEOUT = 2.0
_JUMP_HOST = re.compile(r"(?:ssh://)?(?:(?P<user>.+)@)?\[?(?P<host>(?<=\[)[^]]+|[^:]+)\]?(?::(?P<port>[0-9]+))?")
_SSH_AS_PROXY = re.compile(r"(?:\S*/)?ssh(?= )")
_TOKENS = {"%h": "hostname", "%n": "host", "%p": "port", "%r": "user"}

#: The values that `ssh -G` prints, by keyword.
SshSettings = Mapping[str, Sequence[str]]
#: A file's inode and the time of its last change.
FileVersion = tuple[int, int]


class SshRoute(NamedTuple):
    """The options that lead to a host, and the settings of that host and of each jump host."""

    options: Sequence[str]
    hops: Sequence[SshSettings]

    def masters(self) -> set[FileVersion]:
        """Return the sockets of the ControlMasters that exist now."""
        return {master for hop in self.hops if (master := _master(hop))}

    def credentials(self) -> list[object]:
        """Return a value that changes with a key, a certificate, the known hosts, the agent's keys or a master."""
        files = [_version(path) for hop in self.hops for path in _credential_files(hop)]
        return [files, self.masters(), [_agent_keys(hop) for hop in self.hops]]


def find_route(program: str, target: Sequence[str], dead: Collection[FileVersion] | None, jumps: int = 0) -> SshRoute:
    """Return the route to the host that the arguments `target` name.

    `dead` has the masters to avoid, and is None until the first silent loss.
    """
    settings = _read_settings(program, target)
    options = ["-oControlMaster=no"]
    hops = [settings]
    if _master(settings) in (dead or ()):
        options.append("-oControlPath=none")
    elif path := _first(settings, "controlpath"):
        options += ["-S", path]  # its name may depend on ProxyJump, which is replaced
    if _first(settings, "loglevel") in ("SILENT", "QUIET"):
        options.append("-oLogLevel=ERROR")  # only its messages tell a refusal from a network's failure
    if not _can_prompt():  # ssh would send empty passwords, and the server counts each as a failure
        options += ["-oPasswordAuthentication=no", "-oNumberOfPasswordPrompts=1"]
    proxy = _first(settings, "proxycommand")
    if jump_hosts := _first(settings, "proxyjump"):
        if jumps < _MAX_JUMPS and (jump := _jump_arguments(jump_hosts)):
            route = find_route(program, jump, dead, jumps + 1)
            hops += route.hops
            before = shlex.join([program, *route.options]).replace("%", "%%")
            after = shlex.join(jump[2:] if _has_own_proxy(route, jump) else jump)
            options.append(f"-oProxyCommand={before} -W '[%h]:%p' {after.replace('%', '%%')}")
    elif match := _SSH_AS_PROXY.match(proxy):
        # Its master's socket is unknown, so after any silent loss it uses none.
        added = " -oControlMaster=no" if dead is None else " -oControlMaster=no -oControlPath=none"
        options.append(f"-oProxyCommand={match[0]}{added}{proxy[match.end() :]}")
    elif not proxy and not _first(settings, "connecttimeout"):  # a proxy may be asking for a password meanwhile
        options.append(f"-oConnectTimeout={_CONNECT_TIMEOUT}")
    return SshRoute(options, hops)


def _read_settings(program: str, target: Sequence[str]) -> SshSettings:
    """Return a host's settings. If they are invalid, there are none, and the login reports why."""
    result = subprocess.run([program, "-G", *target], stdin=subprocess.DEVNULL, capture_output=True)
    settings: dict[str, list[str]] = {}
    for line in os.fsdecode(result.stdout).splitlines():
        keyword, _, value = line.partition(" ")
        if value != "none":
            settings.setdefault(keyword, []).append(value)
    return settings


def _can_prompt() -> bool:
    """Return whether ssh has a terminal, or may use an askpass program."""
    try:
        os.close(os.open("/dev/tty", os.O_RDWR))
    except OSError:
        return any(map(os.environ.get, ("DISPLAY", "WAYLAND_DISPLAY", "SSH_ASKPASS_REQUIRE")))
    return True


def _first(settings: SshSettings, keyword: str) -> str:
    return next(iter(settings.get(keyword, ())), "")


def _jump_arguments(jump_hosts: str) -> list[str]:
    """Return the arguments of ssh that lead to the last host of a `ProxyJump`, or none if that is invalid."""
    earlier, _, last = jump_hosts.rpartition(",")
    if (match := _JUMP_HOST.fullmatch(last)) is None:
        return []
    values = {"-J": earlier, "-l": match["user"], "-p": match["port"]}
    return [*(word for flag, value in values.items() if value for word in (flag, value)), "--", match["host"]]


def _has_own_proxy(route: SshRoute, jump: Sequence[str]) -> bool:
    """Return whether the route's ProxyCommand replaces the -J of these arguments. ssh refuses to take both."""
    return jump[0] == "-J" and len(route.hops) > 1


def _master(settings: SshSettings) -> FileVersion | None:
    return _version(_expand(_first(settings, "controlpath"), settings))


def _credential_files(settings: SshSettings) -> list[str]:
    keys = [f"{path}{suffix}" for path in settings.get("identityfile", ()) for suffix in ("", "-cert.pub")]
    known_hosts = _first(settings, "userknownhostsfile").split()
    paths = [*keys, *settings.get("certificatefile", ()), *known_hosts, "~/.ssh/config"]
    return [_expand(path, settings) for path in paths]


def _expand(path: str, settings: SshSettings) -> str:
    """Expand the variables and the common tokens that `ssh -G` leaves in a path."""
    values = {token: _first(settings, keyword) for token, keyword in _TOKENS.items()}
    with suppress(KeyError):  # ssh refuses to run for a user without an account
        account = pwd.getpwuid(os.getuid())
        values |= {"~": account.pw_dir, "%d": account.pw_dir, "%u": account.pw_name}
    return re.sub("^~|%.", lambda match: values.get(match[0], match[0]), os.path.expandvars(path))


def _version(path: str) -> FileVersion | None:
    try:
        status = os.stat(path)
    except OSError:
        return None
    return status.st_ino, status.st_mtime_ns


def _agent_keys(settings: SshSettings) -> bytes:
    path = _expand(_first(settings, "identityagent"), settings)
    if path in ("", "SSH_AUTH_SOCK"):
        path = os.environ.get("SSH_AUTH_SOCK", "")
    if not path:
        return b""
    try:
        return subprocess.run(
            ["ssh-add", "-L"],
            env=os.environ | {"SSH_AUTH_SOCK": path},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=_AGENT_TIMEOUT,
        ).stdout
    except (OSError, subprocess.TimeoutExpired):
        return b""
