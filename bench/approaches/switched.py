"""The AppSwitch approach: each host runs a switch as root, and each application has a name."""

from collections.abc import Sequence
from typing import ClassVar

from support.hosts import Host

from .approach import Application, Approach, Place
from .testbed import Testbed


class Switched(Approach):
    options: ClassVar[Sequence[str]] = ()
    """Further options of `appswitch run`, for clients and servers."""

    def __init__(self, bed: Testbed) -> None:
        super().__init__(bed)
        bed.start_switches()

    def endpoint(self, service: Application) -> str:
        return f"{service.name}.appswitch.:{self.port}"

    def prepare(self, application: Application, host: Host) -> Place:
        return Place(application, host, host.command_line([], name=application.name, options=self.options))


class SwitchedInKernel(Switched):
    options = ("--generator", "kernel")
