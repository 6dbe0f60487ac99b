"""How the relay and the workers are told of a program: a message, and the descriptors that go with it."""

from __future__ import annotations

from typing import Any

from appswitch.model.address import unpack
from appswitch.switch import wire
from appswitch.switch.registry import Entry

#: Which of a program's sock_diag sockets is the relay's: each has one reader.
_DIAG_OF_RELAY = 2


def to_relay(entry: Entry, *, answer: bool) -> tuple[wire.Message, list[int]]:
    """`answer`: it is to say when it has taken the program."""
    diags = entry.fds["diags"][_DIAG_OF_RELAY:]  # none of a program that an older version started
    route = entry.fds.get("route", [])  # likewise
    message = {
        "op": "attach",
        "id": entry.number,
        "kind": entry.device,
        "vips": [unpack(entry.identity.vip)],
        "name": entry.identity.label,
        "expected": {wanted.name: unpack(wanted.vip) for wanted in entry.options.wait_for},
        "identity": _who(entry),
        "egress": entry.options.egress,
        "balance": entry.options.balance,
        "weight": entry.options.weight,
        "since": entry.since,
        "diag": bool(diags),
        "route": bool(route),
        "answer": answer,
    }
    return _with_container(entry, message, [*entry.fds["device"], *entry.fds["dns"], *diags, *route])


def to_worker(entry: Entry, *, again: bool) -> tuple[wire.Message, list[int]]:
    """`again`: another has served the program before."""
    message: wire.Message = {
        "op": "attach",
        "number": entry.number,
        "identity": _who(entry),
        "options": entry.options.message(),
        "ports": [list(place) for place in entry.places],
        "traced": bool(entry.fds["trace"]),
    }
    if again:
        message["again"] = True
    ports = entry.fds.get("ports", [])
    fds = [*entry.fds["listener"], entry.fds["diags"][0], *entry.fds["trace"], *ports, *entry.fds["acceptors"]]
    runner = entry.fds.get("runner", []) if entry.options.health else []
    return _with_container(entry, message | {"runner": bool(runner)}, fds + runner)


def _with_container(entry: Entry, message: wire.Message, fds: list[int]) -> tuple[wire.Message, list[int]]:
    if entry.container is None:
        return message, fds
    return message | {"container": entry.container}, [*fds, *entry.fds["engine"]]


def _who(entry: Entry) -> dict[str, Any]:
    """Its identity."""
    who = entry.identity
    return {
        "name": who.name,
        "vip": who.vip.hex(),
        "tags": [list(pair) for pair in who.tags],
        "uid": who.uid,
        "named": who.named,
    }
