"""Reads the user's ssh settings, and chooses options with which no ssh on the way becomes a ControlMaster.

ssh passes no option on to the ssh of a jump host. So each `ProxyJump` becomes a `ProxyCommand` that has the options.
A proxy on the command line can change other settings, as by turning `CanonicalizeHostname` off. The output of `ssh -G`
shows that, and the user's proxy then stays as it is.
"""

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
#: ssh passes a `ProxyJump` to the shell without quotes, so other characters may stand for something else.
_PLAIN_JUMP_HOSTS = re.compile(r"[\w.,:@/+\[\]-]+")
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
    #: Whether the options replace the host's `ProxyJump` or `ProxyCommand`.
    replaces_proxy: bool = False
    #: Says which proxy on the way stays as it is, and what its jump host loses. It is "" if none does.
    warning: str = ""

    def masters(self) -> set[FileVersion]:
        """Return the sockets of the ControlMasters that exist now."""
        return {master for hop in self.hops if (master := _master(hop))}

    def credentials(self) -> list[object]:
        """Return a value that changes with a key, a certificate, the known hosts, the agent's keys or a master."""
        files = [_version(path) for hop in self.hops for path in _credential_files(hop)]
        return [files, self.masters(), [_agent_keys(hop) for hop in self.hops]]


class _Proxy(NamedTuple):
    """The options that replace a host's proxy, or else the `obstacle` to that, and the route to its jump host."""

    options: Sequence[str] = ()
    obstacle: str = ""
    jump: SshRoute = SshRoute((), ())


def find_route(
    program: str,
    target: Sequence[str],
    dead: Collection[FileVersion] | None,
    *,
    keeps_proxy: bool = False,
    earlier_hosts: str = "",
    jumps: int = 0,
) -> SshRoute:
    """Return the route for ssh's arguments `target`. They must be complete, because a `Match` may depend on any.

    `dead` has the masters to avoid, and is None until the first silent loss. With `keeps_proxy`, the host's `ProxyJump`
    or `ProxyCommand` stays as it is. For a jump host, `earlier_hosts` are those before it in a `ProxyJump`.
    """
    own_jump = ["-J", earlier_hosts] if earlier_hosts else []  # ssh refuses this beside a replacement
    settings = _read_settings(program, [*own_jump, *target])
    options = ["-oControlMaster=no"]
    if _first(settings, "loglevel") in ("SILENT", "QUIET"):
        options.append("-oLogLevel=ERROR")  # only its messages tell a refusal from a network's failure
    if not _can_prompt():  # ssh would send empty passwords, and the server counts each as a failure
        options += ["-oPasswordAuthentication=no", "-oNumberOfPasswordPrompts=1"]
    if not any(keyword in settings for keyword in ("proxyjump", "proxycommand", "connecttimeout")):
        options.append(f"-oConnectTimeout={_CONNECT_TIMEOUT}")  # a proxy may be asking for a password meanwhile
    if "proxyjump" in settings:
        proxy = _replace_jump(program, settings, dead, jumps)
    else:
        proxy = _replace_command(_first(settings, "proxycommand"), dead)
    # The name of the master's socket may depend on ProxyJump.
    path = _first(settings, "controlpath").replace("%", "%%")
    same_master = ["-S", path] if path and proxy.options else []
    obstacle = proxy.obstacle
    if proxy.options and keeps_proxy:
        obstacle = "the login has failed with the replacement"
    elif proxy.options:
        obstacle = _side_effect(settings, _read_settings(program, [*same_master, *proxy.options, *target]))
    replaces_proxy = bool(proxy.options) and not obstacle
    if _master(settings) in (dead or ()):
        options.append("-oControlPath=none")
    elif replaces_proxy:
        options += same_master
    hops = [settings, *proxy.jump.hops]
    if replaces_proxy:
        return SshRoute([*options, *proxy.options], hops, replaces_proxy=True, warning=proxy.jump.warning)
    return SshRoute([*options, *own_jump], hops, warning=obstacle and _kept_proxy_warning(settings, obstacle))


def _replace_jump(program: str, settings: SshSettings, dead: Collection[FileVersion] | None, jumps: int) -> _Proxy:
    """Return a `ProxyCommand` that does what the host's `ProxyJump` does, with our options for the jump host."""
    if jumps >= _MAX_JUMPS:
        return _Proxy(obstacle=f"more than {_MAX_JUMPS} jump hosts are on the way")
    jump_hosts = _expand_jump_hosts(settings)
    earlier, _, last = jump_hosts.rpartition(",")
    if not (_PLAIN_JUMP_HOSTS.fullmatch(jump_hosts) and (jump := _jump_arguments(last))):
        return _Proxy(obstacle="only ssh and your shell can expand it")
    forwarding = "-W", f"[{_first(settings, 'hostname')}]:{_first(settings, 'port')}"
    route = find_route(program, [*forwarding, *jump], dead, earlier_hosts=earlier, jumps=jumps + 1)
    command = shlex.join([program, *route.options, *forwarding, *jump]).replace("%", "%%")
    return _Proxy([f"-oProxyCommand={command}", "-oProxyUseFdpass=no"], jump=route)  # a ProxyJump implies the second


def _replace_command(command: str, dead: Collection[FileVersion] | None) -> _Proxy:
    """Return a `ProxyCommand` with our options, if it runs ssh."""
    if (match := _SSH_AS_PROXY.match(command)) is None:
        return _Proxy()
    # Its master's socket is unknown, so after any silent loss it uses none.
    added = " -oControlMaster=no" if dead is None else " -oControlMaster=no -oControlPath=none"
    return _Proxy([f"-oProxyCommand={match[0]}{added}{command[match.end() :]}"])


def _side_effect(before: SshSettings, after: SshSettings) -> str:
    """Describe what the replacement of a proxy changes beside that proxy, or return "" if it changes nothing."""
    if not after:
        return "ssh refuses the replacement"
    others = sorted((before.keys() | after.keys()) - {"proxyjump", "proxycommand"})
    changed = [keyword for keyword in others if before.get(keyword) != after.get(keyword)]
    return f"a replacement would change other settings ({', '.join(changed)})" if changed else ""


def _kept_proxy_warning(settings: SshSettings, obstacle: str) -> str:
    keyword = "ProxyJump" if "proxyjump" in settings else "ProxyCommand"
    return (
        f"the {keyword} of {_first(settings, 'hostname')} is used as it is, because {obstacle}. So the jump host's ssh "
        "may become a ControlMaster, whose other sessions end with this forwarder, may wait for a dead master, and may "
        "send empty passwords if it cannot prompt: give that host `ControlPath none`, and `BatchMode yes` if it needs "
        "no prompt"
    )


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


def _expand_jump_hosts(settings: SshSettings) -> str:
    """Return the host's `ProxyJump` with its tokens expanded. A token whose value is unknown stays."""
    values = {token: _first(settings, keyword) for token, keyword in _TOKENS.items()}
    return re.sub("%.", lambda match: values.get(match[0]) or match[0], _first(settings, "proxyjump"))


def _jump_arguments(jump_host: str) -> list[str]:
    """Return the arguments of ssh that lead to one host of a `ProxyJump`, or none if that is invalid."""
    if (match := _JUMP_HOST.fullmatch(jump_host)) is None:
        return []
    values = {"-l": match["user"], "-p": match["port"]}
    return [*(word for flag, value in values.items() if value for word in (flag, value)), "--", match["host"]]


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
    except OSError, subprocess.TimeoutExpired:
        return b""
