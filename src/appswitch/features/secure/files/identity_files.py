"""Decides when a host's identity in a secure cluster, its trust file, is replaced or deleted.

A host that has an identity keeps it until a join has succeeded. Meanwhile, the new keys and certificate are *staged* in
a second trust file. The join is committed when the membership file names the new cluster, and the staged file then
replaces the first. After a failed join it stays, so that a retry needs no second use of the token.
"""

import os
from contextlib import suppress

from appswitch.cluster.router import membership
from appswitch.control.errors import SwitchError
from appswitch.features.secure.files import reservation_file, trust_file
from appswitch.linux import storage

_STAGED_SUFFIX = ".joining"


def staging_path(membership_path: str) -> str:
    """Return the path to pass to `trust_file` in place of `membership_path`, to reach the staged identity."""
    return membership_path + _STAGED_SUFFIX


def path_for_join(membership_path: str) -> str:
    """Return the membership path beside which a joining host keeps its keys. Raises SwitchError."""
    stored = trust_file.load(membership_path)
    return staging_path(membership_path) if stored is not None and stored.authority else membership_path


def path_for_saving(path: str, label: str) -> str:
    """Return where to save the identity in the cluster `label` that was at `path`. Raises SwitchError."""
    final = path.removesuffix(_STAGED_SUFFIX)
    if final == path or _secure_label(final) != label:
        return path
    commit(final)
    return final


def commit(membership_path: str) -> None:
    """Make the staged identity the host's own, if the saved membership is of its cluster. Raises SwitchError."""
    staging = staging_path(membership_path)
    staged = trust_file.load(staging)
    if staged is None or not staged.authority or staged.label != _secure_label(membership_path):
        return
    path = trust_file.path_beside(membership_path)
    try:
        with suppress(FileNotFoundError):  # the router and the supervisor may both do this
            os.replace(trust_file.path_beside(staging), path)
    except OSError as error:
        raise SwitchError(f"cannot save {path} ({error.strerror}): make it writable") from None


def _secure_label(membership_path: str) -> str | None:
    saved = membership.load(membership_path)
    return saved.label if saved is not None and saved.secure else None


def discard_join(membership_path: str) -> None:
    """Delete the identity of a first join that was undone, but not an earlier one. Raises SwitchError."""
    if not os.path.lexists(membership_path) and not _remove(trust_file.path_beside(staging_path(membership_path))):
        trust_file.remove(membership_path)


def remove(membership_path: str) -> bool:
    """Delete the identity and all that belongs to it. Return whether there was one. Raises SwitchError."""
    _remove(trust_file.path_beside(staging_path(membership_path)))
    _remove(reservation_file.path_beside(membership_path))
    return trust_file.remove(membership_path)


def _remove(path: str) -> bool:
    try:
        return storage.remove_durably(path)
    except OSError as error:
        raise SwitchError(f"cannot remove {path} ({error.strerror}): remove it yourself") from None


def advice_on_leaving(membership_path: str) -> str:
    """Return what is left to do if this host deletes its identity without notifying the other members, or ""."""
    name = "NAME"
    is_known_to_others = False
    with suppress(SwitchError):  # `leave --force` is the remedy for damaged files
        if (saved := membership.load(membership_path)) is not None:
            name = saved.name
            is_known_to_others = saved.secure
    with suppress(SwitchError):
        if (stored := trust_file.load(membership_path)) is not None:
            is_known_to_others = bool(stored.authority and stored.others and not stored.is_removed)
    if not is_known_to_others:
        return ""
    return (
        "The other hosts were not notified, so this host's name stays taken and its certificate valid: run `appswitch "
        f"members remove {name}` on an admin host, unless this machine is a clone and the original is still in use."
    )
