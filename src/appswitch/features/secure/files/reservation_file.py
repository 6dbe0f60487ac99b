"""Loads and saves reservations.json, in which a secure host's reservations survive a restart."""

import json
import os
from typing import NamedTuple

from appswitch.cluster.router.membership import sibling_path
from appswitch.control.errors import SwitchError
from appswitch.linux import storage
from appswitch.model.secure.reservation import Reservation
from appswitch.util import formats


class SavedReservations(NamedTuple):
    """The reservations, each with its host's epoch, and those that were released on this host. Both oldest first."""

    reserved: dict[Reservation, int]
    released: list[Reservation]
    #: The hash of the authority's certificate, and the hosts that a change of it has left out without removing them.
    pin: bytes = b""
    left_out: frozenset[str] = frozenset()
    #: The name and public key of each host that may have reservations, because another host can take the name.
    keys: frozenset[tuple[str, bytes]] = frozenset()


def path_beside(membership_path: str) -> str:
    return sibling_path(membership_path, "reservations")


def load(path: str, label: str) -> SavedReservations | None:
    """Return what is saved for the cluster `label`, if anything. Raises SwitchError if the file cannot be used."""
    subject = f"{path}, which keeps the names of absent hosts from leading outside,"
    remedy = "restore it from a backup, or remove it to do without those reservations"
    try:
        with open(os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK), "rb") as file:
            if os.fstat(file.fileno()).st_uid != os.geteuid():
                raise SwitchError(f"{subject} belongs to another user: {remedy}")
            document = json.load(file)
        if document["format"] != formats.RESERVATIONS_FILE:
            raise SwitchError(f"{path} is from a later version of AppSwitch: use that version")
        if document["label"] != label:
            return None
        reserved = {Reservation.of(row): int(epoch) for *row, epoch in document["reserved"]}
        released = list(map(Reservation.of, document["released"]))
        left_out = frozenset(map(str, document["left_out"]))
        keys = frozenset((str(name), bytes.fromhex(key)) for name, key in document.get("keys", ()))
        return SavedReservations(reserved, released, bytes.fromhex(document["pin"]), left_out, keys)
    except FileNotFoundError, NotADirectoryError:
        return None
    except OSError as error:
        raise SwitchError(f"{subject} cannot be read ({error.strerror}): {remedy}") from None
    except ValueError, LookupError, TypeError, OverflowError, RecursionError:
        raise SwitchError(f"{subject} is damaged: {remedy}") from None


def save(path: str, label: str, saved: SavedReservations) -> None:
    """Replace the file atomically. Raises OSError."""
    document = {
        "format": formats.RESERVATIONS_FILE,
        "label": label,
        "reserved": [[*reservation.row(), epoch] for reservation, epoch in saved.reserved.items()],
        "released": [reservation.row() for reservation in saved.released],
        "pin": saved.pin.hex(),
        "left_out": sorted(saved.left_out),
        "keys": [[name, key.hex()] for name, key in sorted(saved.keys)],
    }
    storage.write_atomically(path, json.dumps(document).encode())
