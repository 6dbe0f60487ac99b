"""`appswitch token`: creates, lists and revokes the tokens with which new hosts join the cluster."""

import datetime
import hashlib
import math
import re
from typing import Any

from appswitch.cli.ask import ask, ask_own
from appswitch.cli.main import print_result, print_status, warn
from appswitch.cli.output.formatting import report
from appswitch.cli.parsing.options import OUTPUT, RUN_DIR, Option, UsageError, Values
from appswitch.cli.parsing.subcommands import ParentCommand, Subcommand
from appswitch.cluster import token
from appswitch.control.requests import GetToken, ManageTrust
from appswitch.util.text import duration
from appswitch.util.text.number import whole

_LIMIT_OPTIONS = (
    Option("--ttl", "TIME", "how long it is valid, at most 10 years (default: 24h)"),
    Option("--uses", "N", "how many hosts it admits (default: any number)"),
    Option("--host", "PATTERN", "the names that those hosts may have, such as 'web-*' (default: any)"),
    Option("--ephemeral", help="remove those hosts automatically once they have been absent for some time"),
    Option("--absence", "TIME", "that time, from 5s to 365d; it implies --ephemeral (default: 10m)"),
)
_MAX_TTL, _MAX_USES = 3650 * 86400.0, 1_000_000
_DEFAULT_ABSENCE, _MIN_ABSENCE, _MAX_ABSENCE = "10m", 5, 365 * 86400
_HOST_PATTERN = re.compile(r"[a-z0-9._*?-]{1,63}")


def main(values: Values) -> int:
    if values.flag("--ephemeral") and values.args and values.args[-1][:1].isdigit():
        raise UsageError(f"give the time with its own option: --ephemeral --absence {values.args[-1][:80]}")
    return COMMAND.dispatch(values)


def _create(values: Values, _: list[str]) -> int:
    limits = _parse_limits(values)
    text = ask_own(values, ManageTrust(action="token", **limits)) if limits else ask(values, GetToken())
    if text.startswith(token.SECURE_PREFIX) and "hosts" not in limits:
        warn("this token admits a host under any free name, with that name's rights: limit it with --host")
    return print_result(text)


def _revoke(values: Values, args: list[str]) -> int:
    id_ = _token_id(args[0])
    ask_own(values, ManageTrust(action="revoke", id=id_))
    return print_status(f"Token {id_} is revoked. Hosts that have joined with it stay members.")


def _parse_limits(values: Values) -> dict[str, Any]:
    """Return the request fields for the options of a new token. Raises UsageError if a value is invalid."""
    limits: dict[str, Any] = {}
    if (ttl := values.one("--ttl")) is not None:
        try:
            limits["ttl"] = float(duration.parse(ttl, 1, _MAX_TTL))
        except ValueError as error:
            raise UsageError(f"--ttl {error}") from None
    if (uses := values.one("--uses")) is not None:
        limits["uses"] = whole(uses, 1, _MAX_USES)
        if limits["uses"] is None:
            raise UsageError(f"--uses takes a number from 1 to {_MAX_USES}, not {uses[:80]!r}")
    if (hosts := values.one("--host")) is not None:
        if not _HOST_PATTERN.fullmatch(hosts.lower()):
            raise UsageError(f"--host takes a host's name, or a pattern with * and ?, not {hosts[:80]!r}")
        limits["hosts"] = hosts.lower()
    if (absence := values.one("--absence")) is not None or values.flag("--ephemeral"):
        try:
            text = _DEFAULT_ABSENCE if absence is None else absence
            limits["absence"] = math.ceil(duration.parse(text, _MIN_ABSENCE, _MAX_ABSENCE))
        except ValueError as error:
            raise UsageError(f"--absence {error}") from None
    return limits


def _token_id(id_or_token: str) -> str:
    """Return a token's ID, given either that ID or the whole token."""
    if not id_or_token.strip().lower().startswith(token.SECURE_PREFIX):
        return id_or_token.strip().lower()
    try:
        return hashlib.sha256(token.decode(id_or_token).secret).hexdigest()[:12]
    except token.TokenError as error:
        raise UsageError(str(error)) from None


def _list(values: Values, _: list[str]) -> int:
    tokens = ask_own(values, ManageTrust(action="tokens"))
    for row in tokens:
        row["expires"] = datetime.datetime.fromtimestamp(row["expires"], datetime.UTC).isoformat(timespec="seconds")
        row.setdefault("absence", None)
    rows = [
        (row["id"], row["state"], row["expires"], f"{row['uses']}/{row['max_uses'] or 'any'}", row["hosts"])
        for row in tokens
    ]
    header = ("ID", "STATE", "EXPIRES", "USES", "HOSTS")
    if not any(row["absence"] for row in tokens):
        return report(values, tokens, header, rows)
    with_absence = [(*cells, row["absence"] and f"{row['absence']}s") for cells, row in zip(rows, tokens, strict=True)]
    return report(values, tokens, (*header, "ABSENCE"), with_absence)


_CREATE = Subcommand(
    "create",
    "",
    "print a token for a new host",
    _create,
    "Print a token that a new host needs to join this switch's cluster.",
    _LIMIT_OPTIONS,
    examples=("", "--ttl 1h --uses 3 --host 'web-*'", "--ephemeral --absence 15m --ttl 90d"),
    details="""
In a secure cluster each call creates a new token, on an admin host. That host must be up when the token is used.

Use --ephemeral for a group that scales automatically. The removal of an absent host keeps the token valid.

An unencrypted cluster has one token, without limits. It contains the cluster's key, so anyone who has it can do
all that a member can.""",
)
_LIST = Subcommand(
    "list",
    "",
    "list the tokens that this host has created",
    _list,
    "List the tokens of a secure cluster that this admin host has created.",
    (OUTPUT,),
    examples=("", "-o json"),
    details="""
JSON: [{id, state: valid | expired | used up | revoked, expires (ISO 8601), uses, max_uses, hosts,
absence (in seconds, or null)}].""",
)
_REVOKE = Subcommand(
    "revoke",
    "ID",
    "make a token invalid",
    _revoke,
    "Revoke a token of a secure cluster, by its ID or its text, on the host that has created it.",
    examples=("3f9a1c07b2d4",),
    details="Hosts that have joined with it stay members.",
)
COMMAND = ParentCommand(
    "token",
    "Print a token that a new host needs to join this switch's cluster, or list or revoke tokens.",
    (_CREATE, _LIST, _REVOKE),
    (RUN_DIR,),
    """
    A$ appswitch up --node-interface eth0
    A$ appswitch token --ttl 1h --host 'web-*'
    B$ appswitch up --join TOKEN --node-name web-1

A token is a secret: keep files that contain it at mode 0600. Only root and the switch's user can print one.""",
    default="create",
    main=main,
)
