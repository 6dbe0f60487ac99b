"""Copies a container's firewall rules, routes and qdiscs to the network namespace that its engine made.

The program runs in a namespace of its own, where `nsenter`, a privileged exec and the program itself add rules. Its TCP
packets only cross the engine namespace, so the rules must be there too. A namespace is given by a socket in it.

Copying fails beyond 8 MiB or 1,024 routes and qdiscs, or if both namespaces have rules in the same table of
iptables-legacy. ipsets are not copied.
"""

import errno
import fcntl
import hashlib
import json
import socket
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from appswitch.linux.firewall import nftables, xtables
from appswitch.linux.isolation import other_namespace
from appswitch.linux.network import device, ethernet, netlink, traffic_rules
from appswitch.linux.sockets.sockopt import SO_NETNS_COOKIE
from appswitch.linux.sockets.view import view


def copy_rules(own: int, engine_namespace: int, state_dir: str) -> None:
    """Bring the engine namespace's copy of the rules in the program's `own` namespace up to date. Raises OSError.

    Several processes may call this. They share a file in `state_dir` that says what was last copied.
    """
    cookie = _cookie(own)
    with _locked_state(state_dir, cookie) as state:
        _copy_nftables(own, engine_namespace, f"appswitch{cookie}-".encode(), state)
        _copy_legacy(own, engine_namespace, state)


def copy_traffic_rules(own: int, engine_namespace: int, state_dir: str, relay_device: str) -> bool:
    """Like `copy_rules`, for routes and qdiscs. Return whether there are any. `relay_device` is the program's."""
    with other_namespace.of_socket(engine_namespace):
        engines = {each.name: each.ifindex for each in ethernet.interfaces() if each.addresses}
    if not engines:
        return False
    with other_namespace.of_socket(own):
        devices = {index: engines[name] for index, name in socket.if_nameindex() if name in engines}
        devices.setdefault(socket.if_nametoindex(relay_device), next(iter(engines.values())))
        wanted = traffic_rules.in_program(devices)
        # A device that is being removed also loses its routes, but a pod's engine namespace must keep them.
        if (no_default := traffic_rules.no_default_route()) and device.is_up(relay_device):
            wanted += no_default
    with _locked_state(state_dir, _cookie(own)) as state, other_namespace.of_socket(engine_namespace):
        digest = hashlib.sha256(netlink.datagram(wanted)).hexdigest() if wanted else ""
        if digest != state.get("traffic_digest", ""):
            traffic_rules.remove([(kind, flags, bytes.fromhex(body)) for kind, flags, body in state.get("traffic", ())])
            state["traffic_digest"] = "incomplete"
            created: list[netlink.Message] = []
            try:
                traffic_rules.create(wanted, created)
                state["traffic_digest"] = digest
            finally:
                state["traffic"] = [(kind, flags, body.hex()) for kind, flags, body in created]
    return bool(wanted)


@contextmanager
def _locked_state(state_dir: str, cookie: int) -> Iterator[dict[str, Any]]:
    """Yield the record of what was last copied from the namespace with this cookie, and save it afterwards."""
    with open(_state_path(state_dir, cookie), "a+", encoding="utf-8") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        file.seek(0)
        before = file.read()
        state: dict[str, Any] = {}
        with suppress(ValueError):
            state = json.loads(before)
        try:
            yield state
        finally:
            if (after := json.dumps(state)) != before:
                file.truncate(0)
                file.write(after)


def forget(cookie: int, state_dir: str) -> None:
    """Delete the state of `copy_rules` for the namespace with this cookie, whose programs have ended."""
    _state_path(state_dir, cookie).unlink(missing_ok=True)


def _cookie(namespace: int) -> int:
    return int.from_bytes(view(namespace).getsockopt(socket.SOL_SOCKET, SO_NETNS_COOKIE, 8), sys.byteorder)


def _state_path(state_dir: str, cookie: int) -> Path:
    return Path(state_dir, f"firewall-{cookie}")


def _copy_nftables(own: int, engine_namespace: int, prefix: bytes, state: dict[str, Any]) -> None:
    with other_namespace.of_socket(own):
        if (generation := nftables.generation()) == state.get("generation", 0):
            return
        items = nftables.read()
    with other_namespace.of_socket(engine_namespace):
        nftables.replace_copy(items, prefix)
    state["generation"] = generation


def _copy_legacy(own: int, engine_namespace: int, state: dict[str, Any]) -> None:
    """Copy the tables of iptables-legacy. A namespace has only one of each name, so no other rules may be in it."""
    with other_namespace.of_socket(own):
        tables = xtables.tables()
    for table in tables:
        key = f"{table.family.name} {table.name}"
        source_digest, copy_digest = state.get(key, ("", ""))
        if table.digest == source_digest or not (source_digest or any(table.rules())):
            continue
        with other_namespace.of_socket(engine_namespace):
            old = xtables.read(table.family, table.name)
            if any(old.rules()) and old.digest != copy_digest:
                raise OSError(errno.EEXIST, f"the engine's table {table.name} of iptables-legacy has other rules")
            xtables.replace(old, table)
            state[key] = table.digest, xtables.read(table.family, table.name).digest
