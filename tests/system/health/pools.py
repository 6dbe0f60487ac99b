"""Instances of one service, and what the switch says of them."""

import os
import signal
from collections.abc import Callable
from pathlib import Path

from support.program import wait_until
from support.switch import Switch
from system.service.acting import Actor, source

Start = Callable[..., Actor]

QUICK = ("--health-interval", "0.5", "--health-failures", "4", "--health-successes", "1")
_SITES = (Path(__file__).parent / "src/sites.py").read_text()


def taught(actor: Actor) -> Actor:
    """It knows src/sites.py, and UDP."""
    actor(source("udp"))
    actor(_SITES)
    return actor


def site(actor: Actor, label: str, more: str = "") -> Actor:
    """It says its label at TCP port 80 and UDP port 700."""
    taught(actor)(f"site = Site({label!r}, {more}); echo(udp(700), lambda _: b{label!r})")
    return actor


def heard(client: Actor, name: str, times: int = 4) -> tuple[str, str]:
    """The sorted labels of new connections, and of new conversations."""
    over_udp = client(f"[ask_from_new_port({name!r}, 700) for _ in range({times})]")
    return client(f"labels({name!r}, {times})"), "".join(sorted(over_udp))


def await_states(switch: Switch, name: str, *states: str, port: int = 80, reason: str | None = None) -> None:
    """Until the instances are so, the oldest first, and one has this reason."""

    def look() -> bool:
        rows = switch.services(name, port)
        reasons = [None, *(row["state_reason"] for row in rows)]
        return tuple(row["state"] for row in rows) == states and reason in reasons

    wait_until(look, lambda: f"{name} to be {states}: {switch.services(name, port)}")


def restart(switch: Switch, role: str) -> None:
    def pids() -> set[int]:
        return {row["pid"] for row in switch.ask("status")["processes"] if row["role"] == role}

    [before] = pids()
    os.kill(before, signal.SIGKILL)
    wait_until(lambda: pids() - {before}, lambda: f"another {role}")
