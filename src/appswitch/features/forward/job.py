"""Describes what a forwarder does, and turns that into its command line and its options of `run`. No I/O."""

import ipaddress
import json
import os
import re
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from appswitch.linux.sockets.sockopt import DNS_PORT
from appswitch.model.identity import Refusal, check_name, quoted
from appswitch.model.options import forwarder_tags, health
from appswitch.model.options.program_spec import ProgramSpec
from appswitch.util.text.number import whole

#: The maximum number of ports of one forwarder.
MAX_FORWARDS = 256
LOCALHOST = "localhost"
_SYNTAX = re.compile(r"(?:([0-9]+):)?(\[[^]]*\]|[^:]+):([0-9]+)(?:/(tcp|udp))?")
#: Matches the listening address in ssh's form, ADDRESS:LOCAL:HOST:PORT.
_LISTEN_ADDRESS = re.compile(r"(\[[^]]*\]|[^:]*):(?=[0-9]+:(?:\[[^]]*\]|[^:]+):[0-9]+(?:/[a-z]+)?$)")
_PROGRAM = (sys.executable, "-IS", os.path.join(os.path.dirname(os.path.abspath(__file__)), "__main__.py"))

#: The values of options of `appswitch run`, by name without `--`.
RunOptions = dict[str, list[str]]


class ForwardError(Exception):
    """The forwarder cannot start or continue. The message is for its user."""


class PortForward(NamedTuple):
    """One port at which the forwarder listens, and its target. `host` is a name, an address, or a part's label."""

    local_port: int
    host: str
    port: int

    @property
    def target(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @property
    def is_to_loopback(self) -> bool:
        with suppress(ValueError):
            return ipaddress.ip_address(self.host).is_loopback
        return self.host == LOCALHOST

    def __str__(self) -> str:
        return f"{self.local_port}:{self.target}"


def parse(text: str) -> PortForward:
    """Parse [LOCAL:]HOST:PORT. Raises ValueError with a message that follows the name of a command or key."""
    if "://" in text or "@" in text:  # it is not quoted, because it may have a password
        raise ValueError("takes HOST:PORT, not a URL: give only its host and port")
    if address := _LISTEN_ADDRESS.match(text.strip().lower()):
        raise ValueError(
            f"cannot listen at {quoted(address[1])}: leave the address out. To serve programs, use `forward --name`, "
            "and to serve other machines, start the server with `appswitch run --expose`"
        )
    if (match := _SYNTAX.fullmatch(text.strip().lower())) is None:
        raise ValueError(f"takes [LOCAL:]HOST:PORT, such as db:5432 or 15432:db:5432, not {quoted(text)}")
    if match[4] == "udp":
        raise ValueError("carries only TCP: for UDP, start the client with `appswitch run`, or use a gateway")
    port = whole(match[3], 1, 65535)
    local_port = port if match[1] is None else whole(match[1], 0, 65535)
    if port is None or local_port is None:
        raise ValueError(f"takes ports from 1 to 65535, not {quoted(text)}")
    try:
        return PortForward(local_port, _host(match[2]), port)
    except Refusal:
        raise ValueError(f"takes [LOCAL:]HOST:PORT, and {quoted(match[2])} is neither a name nor an address") from None


def without_loopback(text: str) -> str:
    """Remove the listening address of ssh's form, if that is the machine's localhost."""
    match = _LISTEN_ADDRESS.match(text.strip().lower())
    return text.strip()[match.end() :] if match and match[1] in ("127.0.0.1", LOCALHOST) else text


def _host(text: str) -> str:
    """Return a host in its normal form. Raises Refusal if it is invalid."""
    with suppress(ValueError):
        address = ipaddress.ip_address(text.removeprefix("[").removesuffix("]"))
        if "%" not in text:
            return LOCALHOST if address.is_unspecified else str(address)
    if text.rstrip(".") == LOCALHOST:
        return LOCALHOST
    return "/".join(map(check_name, text.split("/", 1)))


def parse_all(texts: Sequence[str]) -> list[PortForward]:
    """Parse the ports of one forwarder. Raises ValueError as `parse` does."""
    if not 1 <= len(texts) <= MAX_FORWARDS:
        raise ValueError(f"takes from 1 to {MAX_FORWARDS} of [LOCAL:]HOST:PORT, such as db:5432")
    forwards = [parse(text) for text in texts]
    ports = [forward.local_port for forward in forwards]
    for forward in forwards:
        if forward.local_port and ports.count(forward.local_port) > 1:
            raise ValueError(
                f"has port {forward.local_port} twice: give one another port, as in LOCAL:{forward.target}"
            )
    return forwards


class Job(NamedTuple):
    """What one forwarder does. An application's runner may pass it to a later version, so no field may be removed."""

    forwards: Sequence[PortForward]
    #: The host at which clients find it, for messages.
    name: str = LOCALHOST
    #: For each forward, the inherited listeners of the machine. Without any, it listens as a program.
    listeners: Sequence[Sequence[int]] = ()
    #: A sock_diag socket of the machine's network namespace. With it, only clients of its own user are admitted.
    netlink: int = -1
    #: The destination of ssh, the socket to the process that runs it, and the tags for the far end.
    via: str = ""
    ssh: int = -1
    remote_tags: Sequence[str] = ()
    #: Whether it is the far end of a tunnel, which is its standard input and output.
    is_far_end: bool = False
    #: Whether it tracks its targets' health. It then connects once at the start, and again while a target fails.
    tracks_health: bool = False
    #: Seconds between probes of a working target, or 0 for none.
    probe_interval: float = 0.0
    #: Whether an unknown or denied target at the start is an error, and not only a failure that may pass.
    is_strict: bool = False
    #: The hosts to connect to in place of those that the user has named, by target.
    hosts: Mapping[str, str] = {}
    #: The targets that are on an application's localhost, each with some fields of its row of `services` or `ps`.
    parts: Mapping[str, Mapping[str, Any]] = {}
    #: For each host that is not a program, what to advise if it does not resolve.
    advice: Mapping[str, str] = {}
    #: The users whose clients `netlink` admits besides its own.
    other_users: Sequence[int] = ()

    def command(self) -> list[str]:
        """Return the command line of the forwarder."""
        fields = {
            key: getattr(self, key) for key, default in Job._field_defaults.items() if getattr(self, key) != default
        }
        return [*_PROGRAM, *map(str, self.forwards), json.dumps(fields)]

    @classmethod
    def from_arguments(cls, arguments: Sequence[str]) -> Job:
        return cls([parse(text) for text in arguments[:-1]], **json.loads(arguments[-1]))


def shown_command(command: Sequence[str]) -> list[str]:
    """Return a command line as listings show it. That of a forwarder loses its internal arguments."""
    if tuple(command[: len(_PROGRAM)]) != _PROGRAM:
        return list(command)
    job = Job.from_arguments(command[len(_PROGRAM) :])
    return ["appswitch", "forward", *map(str, job.forwards), *(["--via", job.via] if job.via else [])]


def with_tags(options: RunOptions, *tags: tuple[str, str]) -> RunOptions:
    return options | {"tag": [*options.get("tag", ()), *map("=".join, tags)]}


def as_client(job: Job, options: RunOptions) -> RunOptions:
    """Return the options with which a forwarder reaches its targets. A target on localhost is the machine's."""
    options = options | {"transport": ["tcp"]}  # only TCP passes resets on
    if job.via:
        return options
    if any(forward.port == DNS_PORT for forward in job.forwards):
        options["direct-dns"] = ["true"]  # otherwise the switch might answer in the target's place
    if not (ports := [str(forward.port) for forward in job.forwards if forward.is_to_loopback]):
        return options
    options["host-port"] = [*options.get("host-port", ()), *ports]
    return with_tags(options, forwarder_tags.MACHINE_LOCALHOST)


def as_server(job: Job, options: RunOptions) -> tuple[Job, RunOptions]:
    """Return the job and the options of a forwarder that serves under a name. Raises Refusal for an invalid option.

    It reports its targets' health itself. An `http` or `cmd` check replaces that. A `tcp` check would only test the
    forwarder, so it becomes a periodic probe of the targets.
    """
    if any(not forward.local_port for forward in job.forwards):
        raise Refusal("clients of a name need a fixed port: replace port 0")
    options = as_client(job, options)
    if job.via:
        options = with_tags(options, forwarder_tags.PRIVATE)
    job = job._replace(tracks_health=True)
    kind = options.get("health", [""])[0].partition(":")[0].strip().lower()
    if kind not in ("", health.TCP):
        return job, options
    if kind:
        spec = ProgramSpec({ProgramSpec.health_interval: options.get("health-interval", [None])[0]})
        job = job._replace(probe_interval=spec.health_interval)
    return job, {"health-failures": ["1"], "health-successes": ["1"]} | options | {"health": [health.REPORTED]}
