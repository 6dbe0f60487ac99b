"""Loads and saves trust.json: a secure host's keys, the signed membership `statements`, and an admin's join tokens.

Formats 1 and 2 have the same keys. Files of both are read, and format 2 is written.
"""

import hashlib
import json
import logging
import os
from base64 import b64decode, b64encode
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from appswitch.cluster.router.membership import sibling_path
from appswitch.control.errors import SwitchError
from appswitch.linux import storage
from appswitch.model.secure import tunnel
from appswitch.util import formats
lazy from appswitch.linux.network import wireguard

log = logging.getLogger("appswitch.supervisor")

#: How the error of `save` starts in all versions. Hosts send it to each other.
CANNOT_SAVE = "cannot save"


@dataclass(repr=False)
class TrustState:
    """The file's content, by JSON key. `label` is the cluster's ID. Only an admin host has `authority_secret`."""

    label: str
    secret: bytes  # this host's private signing key
    tunnel_secret: bytes  # its private WireGuard key
    authority: bytes = b""  # the certificate of the cluster's authority, once this host has enrolled
    authority_secret: bytes = b""
    statements: list[bytes] = field(default_factory=list)
    tokens: list[list[Any]] = field(default_factory=list)
    #: The number of other members.
    others: int = 0
    is_removed: bool = False
    format: int = 1
    #: This host's certificate, which `statements` lose some time after its removal.
    certificate: bytes = b""
    #: The latest changes of the authority (features/secure/trust/succession.py), oldest first.
    successions: list[bytes] = field(default_factory=list)
    #: Whether this host has replaced the authority, but `trust rotate` has not finished.
    is_rotating: bool = False
    #: Whether the authority was replaced without this host.
    is_left_out: bool = False
    #: The name of another admin host that is replacing the authority.
    rotating_admin: str = ""


def path_beside(membership_path: str) -> str:
    """Return the path of the trust file that belongs to this membership file."""
    return sibling_path(membership_path, "trust")


def device_name(membership_path: str) -> str:
    """Return a unique name for the tunnel device, because wireguard-go's sockets ignore network namespaces."""
    return tunnel.DEVICE_PREFIX + hashlib.sha256(os.fsencode(membership_path)).hexdigest()[:6]


def load(membership_path: str) -> TrustState | None:
    """Return the saved state, or None if there is none. Raises SwitchError if it is unreadable or damaged."""
    path = path_beside(membership_path)
    remedy = "restore it from a backup, or run `appswitch leave --force` and join again with a new token"
    try:
        with open(os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK), "rb") as file:
            if os.fstat(file.fileno()).st_uid != os.geteuid():
                raise SwitchError(f"{path}, which has this host's keys, belongs to another user: {remedy}")
            document = json.load(file)
        if document["format"] not in formats.TRUST_FILES:
            raise SwitchError(f"{path} is from a later version of AppSwitch: use that version")
        keys = (b64decode(document[key]) for key in ("secret", "tunnel_secret", "authority", "authority_secret"))
        secret, tunnel_secret, authority, authority_secret = keys
        statements = list(map(b64decode, document["statements"]))
        tokens = list(map(list, document["tokens"]))
        label = str(document["label"])
        others = document["others"]
        is_removed = document.get("is_removed", False)
        return TrustState(
            label,
            secret,
            tunnel_secret,
            authority,
            authority_secret,
            statements,
            tokens,
            others,
            is_removed,
            format=document["format"],
            certificate=b64decode(document.get("certificate", "")),
            successions=list(map(b64decode, document.get("successions", ()))),
            is_rotating=bool(document.get("is_rotating")),
            is_left_out=bool(document.get("is_left_out")),
            rotating_admin=str(document.get("rotating_admin", "")),
        )
    except FileNotFoundError, NotADirectoryError:
        return None
    except OSError as error:
        raise SwitchError(f"cannot read {path}, which has this host's keys ({error.strerror}): {remedy}") from None
    except ValueError, LookupError, TypeError, RecursionError:
        raise SwitchError(f"{path}, which has this host's keys, is damaged: {remedy}") from None


def save(membership_path: str, state: TrustState) -> None:
    """Save the state atomically. Raises SwitchError."""
    path = path_beside(membership_path)
    text = json.dumps(vars(state), default=lambda data: b64encode(data).decode())
    try:
        storage.write_atomically(path, text.encode())
    except OSError as error:
        raise SwitchError(
            f"{CANNOT_SAVE} {path} ({error.strerror}): free some space there, or make it writable"
        ) from None


def check_removable(membership_path: str) -> None:
    """Raise SwitchError if other members may depend on this host's copy of the authority's key."""
    state = load(membership_path)
    if state is not None and state.authority_secret and state.others:
        raise SwitchError(
            "this host is an admin of a secure cluster, and would lose the authority's key: save it with `appswitch "
            "trust export FILE` unless there is another admin, then run `appswitch leave --force`"
        )


def remove_tunnel(membership_path: str) -> None:
    if os.geteuid() == 0 and os.path.lexists(path_beside(membership_path)):
        label = ""
        with suppress(SwitchError):
            label = state.label if (state := load(membership_path)) else ""
        try:
            wireguard.WireGuardDevice(device_name(membership_path), str(tunnel.network_of(label))).remove()
        except wireguard.TunnelError as error:
            log.error("cannot remove the tunnel: %s", error)


def remove(membership_path: str) -> bool:
    """Remove the tunnel and the file, and return whether the file existed. Raises SwitchError."""
    remove_tunnel(membership_path)
    path = path_beside(membership_path)
    try:
        return storage.remove_durably(path)
    except OSError as error:
        raise SwitchError(f"cannot remove {path} ({error.strerror}): remove it yourself") from None
