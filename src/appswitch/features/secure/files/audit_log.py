"""The audit log of a secure cluster: joins, refused joins, tokens, removals, and changes of policy and authority.

Each host records what was done there and what it has learned, as lines of JSON beside its trust file. A full file
replaces the previous one. Refused joins have their own pair of files, so that strangers cannot displace other entries.
"""

import datetime
import fcntl
import json
import logging
import os
from collections.abc import Sequence
from contextlib import suppress
from typing import NamedTuple

from appswitch.cluster.router.membership import sibling_path
from appswitch.control.paths import is_same_file

log = logging.getLogger("appswitch.audit")

ACTIONS = (
    "joined",
    "refused",
    "removed",
    "token-created",
    "token-revoked",
    "policy-applied",
    "authority-exported",
    "authority-imported",
    "authority-replaced",
)
JOINED, REFUSED, REMOVED, TOKEN_CREATED, TOKEN_REVOKED, POLICY_APPLIED, EXPORTED, IMPORTED, REPLACED = ACTIONS
#: The size in bytes at which a file is full.
MAX_FILE_SIZE = 2 << 20
#: The maximum length of a field.
_MAX_TEXT = 300


class AuditEntry(NamedTuple):
    """`who` is a user or a token, and `source` is a host's name or an address. Either may be unknown, and so empty."""

    action: str
    subject: str
    who: str = ""
    source: str = ""
    detail: str = ""

    def __str__(self) -> str:
        parts = (f"{self.action} {self.subject}", self.who and f"by {self.who}", self.source and f"from {self.source}")
        return ", ".join(filter(None, parts)) + (self.detail and f": {self.detail}")


def record(membership_path: str, entries: Sequence[AuditEntry], *, quiet: bool = False) -> None:
    """Append entries of which all or none are refusals. Unless `quiet`, repeat them in the switch's log."""
    if not entries:
        return
    now = datetime.datetime.now(datetime.UTC).isoformat("T", "milliseconds")
    is_refusal = entries[0].action == REFUSED
    path = _path(membership_path, refusals=is_refusal)
    lines = []
    for entry in entries:
        truncated = AuditEntry(*(text[:_MAX_TEXT] for text in entry))
        lines.append(json.dumps({"time": now, **truncated._asdict()}))
        if not quiet:
            log.log(logging.WARNING if is_refusal else logging.INFO, "audit: %s", repr(str(truncated))[1:-1])
    try:
        # The leading line break ends any line that a crash or a full disk has cut short.
        _append(path, ("\n" + "\n".join(lines)).encode(), durable=not is_refusal)
    except OSError as error:
        log.error("cannot write the audit log %s (%s): free some space there", path, error.strerror)


def read(membership_path: str) -> list[dict[str, str]]:
    """Return all entries, oldest first. Damaged lines are skipped. Raises OSError if a file is unreadable."""
    entries: list[dict[str, str]] = []
    for path in (_path(membership_path, refusals=refusals) for refusals in (False, True)):
        for name in (f"{path}.old", path):
            with suppress(FileNotFoundError), open(name, "rb", opener=_open_private) as file:
                entries += filter(None, map(_parse, file))
    return sorted(entries, key=lambda entry: entry["time"])


def _parse(line: bytes) -> dict[str, str] | None:
    try:
        document = json.loads(line)
        datetime.datetime.fromisoformat(document["time"])
        return {key: str(document[key]) for key in ("time", *AuditEntry._fields)}
    except ValueError, LookupError, TypeError, RecursionError:
        return None


def _path(membership_path: str, *, refusals: bool) -> str:
    return sibling_path(membership_path, "audit-refused" if refusals else "audit").removesuffix(".json") + ".log"


def _append(path: str, data: bytes, *, durable: bool) -> None:
    while True:
        with open(path, "ab", opener=_open_private) as file:
            fcntl.flock(file, fcntl.LOCK_EX)  # the router and the policy's process both write
            if not is_same_file(file.fileno(), path):
                continue
            if os.fstat(file.fileno()).st_size >= MAX_FILE_SIZE:
                os.replace(path, f"{path}.old")
                continue
            file.write(data)
            file.flush()
            if durable:
                os.fsync(file.fileno())
            return


def _open_private(path: str, flags: int) -> int:
    """Open a file that must be this user's own, because its directory may be shared."""
    fd = os.open(path, flags | os.O_NOFOLLOW | os.O_NONBLOCK, 0o600)
    if os.fstat(fd).st_uid != os.geteuid():
        os.close(fd)
        raise PermissionError(0, "it belongs to another user", path)
    return fd
