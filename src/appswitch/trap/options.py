"""What `appswitch run` and `appswitch up` ask of the trap handler, as plain values."""

from __future__ import annotations

from dataclasses import dataclass, field, fields
from typing import Any, NamedTuple

from appswitch.model.exposure import Exposure
from appswitch.model.health import Check
from appswitch.model.opening import Opening
from appswitch.model.program_spec import ProgramSpec
from appswitch.model.publication import Port
from appswitch.model.service import KERNEL_LISTENER
from appswitch.model.virtual_ip import DEFAULT_RANGE

AUTO, TCP, UNIX = ProgramSpec.transport.choices
ALLOW, GATEWAY, DENY = EGRESS = ProgramSpec.egress.choices
SECCOMP, PTRACE, KERNEL = ProgramSpec.generator.choices[1:]


def unix_is_wanted(by_client: str, by_service: str, roomy: bool) -> bool:
    """Is a connection on this host to be a Unix pair, if it can? `roomy`: such a pair takes as much as TCP does."""
    asked = (by_client, by_service)
    return TCP not in asked and by_service != KERNEL_LISTENER and (UNIX in asked or roomy)


class WaitFor(NamedTuple):
    """A service that a program's connects wait for. `port` 0: any. `vip`: the address made of the name."""

    name: str
    port: int
    vip: bytes


@dataclass(frozen=True, slots=True)
class ProgramOptions:
    """A `ProgramSpec`'s options once they are validated and resolved, as workers use them and the keeper stores them.

    `wait_for`: services to which its connects wait, each at most `wait_timeout` seconds. `expose`: where its services
    are to be reached from outside; `publish`: the same `at` gateways. `link`: the name that each alias stands for.
    `generator`: the one in use, never `auto`.
    """

    transport: str = ProgramSpec.transport.default
    balance: str = ProgramSpec.balance.default
    egress: str = ProgramSpec.egress.default
    wait_for: tuple[WaitFor, ...] = ()
    wait_timeout: float = ProgramSpec.wait_timeout.default
    expose: tuple[Exposure, ...] = ()
    weight: int = ProgramSpec.weight.default
    health: Check | None = None
    publish: tuple[Port, ...] = ()
    at: tuple[str, ...] = ()
    open: tuple[Opening, ...] = ()
    link: dict[str, str] = field(default_factory=dict)
    generator: str = SECCOMP

    def linked(self, name: str) -> str:
        """What a name stands for in this program."""
        return self.link.get(name, name)

    def message(self) -> dict[str, Any]:
        """As the supervisor tells it to a worker. What released versions lack is left out if it is the default."""
        message = {each.name: getattr(self, each.name) for each in fields(self)} | {
            "health": self.health and list(self.health),
            "wait_for": [[name, port, vip.hex()] for name, port, vip in self.wait_for],
            "expose": [list(item) for item in self.expose],
            "publish": [list(item) for item in self.publish],
            "at": list(self.at),
            "open": [list(item) for item in self.open],
        }
        if self.generator == SECCOMP:
            del message["generator"]
        return {key: value for key, value in message.items() if value or key not in ("open", "link")}

    @classmethod
    def of(cls, message: dict[str, Any]) -> ProgramOptions:
        """From what was told."""
        if message.get("health"):
            message = message | {"health": Check(*message["health"])}
        waits = tuple(WaitFor(name, port, bytes.fromhex(vip)) for name, port, vip in message["wait_for"])
        expose = tuple(Exposure(*item) for item in message["expose"])
        publish = tuple(Port(*item) for item in message.get("publish", ()))
        message = message | {"publish": publish, "at": tuple(message.get("at", ()))}
        opened = tuple(Opening(*item) for item in message.get("open", ()))
        return cls(**(message | {"wait_for": waits, "expose": expose, "open": opened}))


@dataclass(frozen=True, slots=True)
class WorkerSettings:
    """Of one trap worker. Paths are below the run directory, which is also its working directory.

    `listeners_per_user`: at a time, but for root's and the switch's own user's. `on_demand`: it exits when idle.
    """

    run_dir: str
    index: int
    workers: int
    virtual_range: str = DEFAULT_RANGE
    listeners_per_user: int = 4000
    on_demand: bool = False

    @property
    def table(self) -> str:
        return f"{self.run_dir}/table"

    @property
    def counters(self) -> str:
        return f"{self.run_dir}/stats/worker-{self.index}"

    @property
    def ends(self) -> str:
        return f"{self.run_dir}/state/ends-{self.index}"

    @property
    def others_ends(self) -> list[str]:
        """The other workers'."""
        return [f"{self.run_dir}/state/ends-{index}" for index in range(self.workers) if index != self.index]

    @property
    def turns(self) -> str:
        return f"{self.run_dir}/state/turns-{self.index}"

    @property
    def pending(self) -> str:
        return f"{self.run_dir}/state/pending-{self.index}"
