"""The interface of a networking approach: it prepares where an application runs, and directs clients to it."""

from abc import ABC, abstractmethod
from collections.abc import Sequence
from dataclasses import dataclass
from typing import ClassVar

from support.hosts import Host

from .container import Container
from .testbed import Testbed


@dataclass(frozen=True)
class Application:
    name: str
    number: int
    """Unique; approaches derive addresses and ports from it."""


SERVICES = WEB, NEIGHBOUR = Application("web", 1), Application("neighbour", 2)
CLIENTS = Application("alice", 3), Application("bob", 4)


@dataclass(frozen=True)
class Place:
    """Where an application runs. `prefix` is prepended to its command line."""

    application: Application
    host: Host
    prefix: Sequence[str] = ()
    container: Container | None = None

    @classmethod
    def inside(cls, application: Application, host: Host, container: Container) -> Place:
        return cls(application, host, container.namespace.enter(), container)


class Approach(ABC):
    """A way to connect applications. The constructor sets up the hosts. The testbed runs and counts all commands."""

    tools: ClassVar[Sequence[str]] = ()
    """The programs that this approach needs."""
    port: ClassVar[int] = 80
    """The port on which nginx listens."""

    def __init__(self, bed: Testbed) -> None:
        self.bed = bed

    @abstractmethod
    def endpoint(self, service: Application) -> str:
        """Return the HOST:PORT that clients are configured with. It never changes."""

    def prepare(self, application: Application, host: Host) -> Place:
        """Do the setup that is possible before the application starts, while its previous instance still serves."""
        return Place(application, host)

    def publish(self, place: Place, previous: Place | None) -> None:  # noqa: B027
        """Direct clients to a service that has just started; `previous` is where it ran before."""

    def release(self, place: Place) -> None:
        """Undo `prepare`."""
        if place.container:
            place.container.remove()
