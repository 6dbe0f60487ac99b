"""The ways to get from a client to a server: natively, and by each of the switch's transports."""

import contextlib
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

from support.hosts import Hosts, Namespace
from support.modes import MODES, Person
from support.switch import Switch

from .native import Bridged

ROOT = MODES[0]
Command = Callable[[Person], Path]


@dataclass(frozen=True)
class Place:
    """Where servers and clients of a case run; the same in both, but on two hosts."""

    servers: Switch
    clients: Switch
    bridge: Namespace
    """The namespace of the bridge that joins the hosts, or natively the programs."""
    options: tuple[str, ...] = ()
    """Options of `appswitch run` for all programs."""


@contextlib.contextmanager
def _native(command: Command) -> Iterator[Place]:
    native = Bridged()
    try:
        yield Place(native, native, native.bridge)
    finally:
        native.close()


@contextlib.contextmanager
def _one_host(command: Command, *options: str) -> Iterator[Place]:
    with contextlib.closing(Hosts(1, command, mode=ROOT)) as hosts:
        hosts[0].up()
        yield Place(hosts[0], hosts[0], hosts.bridge, options)


@contextlib.contextmanager
def _unix(command: Command) -> Iterator[Place]:
    with _one_host(command, "--transport", "unix") as place:
        yield place


@contextlib.contextmanager
def _two_hosts(command: Command) -> Iterator[Place]:
    hosts = Hosts(2, command)
    try:
        hosts.up("--timings", "local")
        yield Place(hosts[0], hosts[1], hosts.bridge)
    finally:
        hosts.close()


NATIVE, ONE_HOST, UNIX_PAIR, TWO_HOSTS = "native", "one host", "one host, unix", "two hosts"
LANES: dict[str, Callable[[Command], contextlib.AbstractContextManager[Place]]] = {
    NATIVE: _native,
    ONE_HOST: _one_host,
    UNIX_PAIR: _unix,
    TWO_HOSTS: _two_hosts,
}
"""By name. Native: every name has a network namespace and an address on a bridge, as a container would."""
