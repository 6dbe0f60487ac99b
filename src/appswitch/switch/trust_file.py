"""The file beside cluster.json that keeps a secure host's keys, the cluster's statements, and an admin's tokens."""

from __future__ import annotations

import hashlib
import json
import logging
import os
from base64 import b64decode, b64encode
from dataclasses import dataclass, field
from typing import Any

from appswitch.control.errors import SwitchError
from appswitch.linux import storage
from appswitch.model import tunnel

log = logging.getLogger("appswitch.supervisor")

_FORMAT = 1


@dataclass(repr=False)
class Stored:
    """`authority`: its certificate; empty until the host has enrolled. `authority_secret`: only on an admin."""

    label: str
    secret: bytes
    tunnel_secret: bytes
    authority: bytes = b""
    authority_secret: bytes = b""
    statements: list[bytes] = field(default_factory=list)
    tokens: list[list[Any]] = field(default_factory=list)
    #: How many other members there are.
    others: int = 0
    is_removed: bool = False


def path_beside(memory: str) -> str:
    """`memory`: the file that keeps the cluster (`membership.memory_path`)."""
    before, _, after = memory.rpartition("cluster")
    return f"{before}trust{after}"


def device_name(memory: str) -> str:
    """wireguard-go's sockets are in one directory, whichever network namespace a switch has."""
    return "appswitch" + hashlib.sha256(os.fsencode(memory)).hexdigest()[:6]


def load(memory: str) -> Stored | None:
    """Raises SwitchError."""
    path = path_beside(memory)
    remedy = "restore it from a backup, or run `appswitch leave --force` and join again with a new token"
    try:
        with open(os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK), "rb") as file:
            if os.fstat(file.fileno()).st_uid != os.geteuid():
                raise SwitchError(f"{path}, which has this host's keys, belongs to another user: {remedy}")
            found = json.load(file)
        if found["format"] != _FORMAT:
            raise SwitchError(f"{path} is from a later version of AppSwitch: use that version")
        keys = (b64decode(found[key]) for key in ("secret", "tunnel_secret", "authority", "authority_secret"))
        secret, tunnel_secret, authority, authority_secret = keys
        statements, tokens = list(map(b64decode, found["statements"])), list(map(list, found["tokens"]))
        standing = found["others"], found.get("is_removed", False)
        return Stored(
            str(found["label"]), secret, tunnel_secret, authority, authority_secret, statements, tokens, *standing
        )
    except (FileNotFoundError, NotADirectoryError):
        return None
    except OSError as error:
        raise SwitchError(f"cannot read {path}, which has this host's keys ({error.strerror}): {remedy}") from None
    except (ValueError, LookupError, TypeError, RecursionError):
        raise SwitchError(f"{path}, which has this host's keys, is damaged: {remedy}") from None


def save(memory: str, stored: Stored) -> None:
    """Raises SwitchError."""
    path, text = (
        path_beside(memory),
        json.dumps({"format": _FORMAT} | vars(stored), default=lambda b: b64encode(b).decode()),
    )
    try:
        storage.write_atomically(path, text.encode())
    except OSError as error:
        raise SwitchError(
            f"cannot save {path} ({error.strerror}): free some space there, or make it writable"
        ) from None


def check_dispensable(memory: str) -> None:
    """Raises SwitchError if other members may depend on this copy of the authority."""
    stored = load(memory)
    if stored is not None and stored.authority_secret and stored.others:
        raise SwitchError(
            "this host is an admin of a secure cluster, and would lose the authority's key: save it with `appswitch "
            "trust export FILE` unless there is another admin, then run `appswitch leave --force`"
        )


def remove_tunnel(memory: str) -> None:
    if os.geteuid() == 0 and os.path.lexists(path_beside(memory)):
        from appswitch.linux import wireguard  # here, because most switches never need it

        try:
            wireguard.Device(device_name(memory), tunnel.NETWORK).remove()
        except wireguard.TunnelError as error:
            log.error("cannot remove the tunnel: %s", error)


def forget(memory: str) -> bool:
    """Remove the tunnel and the file. Returns whether there was one. Raises SwitchError."""
    remove_tunnel(memory)
    try:
        return storage.remove_durably(path_beside(memory))
    except OSError as error:
        raise SwitchError(f"cannot remove {path_beside(memory)} ({error.strerror}): remove it yourself") from None
