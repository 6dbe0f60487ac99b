"""`appswitch audit`: shows a secure cluster's audit log. It reads the files directly, so the switch need not be up."""

import datetime
import os
import sys
import time

from appswitch.cli.main import print_result
from appswitch.cli.output import listing
from appswitch.cli.output.formatting import report, short_time
from appswitch.cli.parsing.options import OUTPUT, RUN_DIR, Command, Option, Values
from appswitch.control import client, paths
from appswitch.control.errors import SwitchError
from appswitch.features.secure.files import audit_log

_MAX_SINCE = 1e12


def main(values: Values) -> int:
    actions, count = (
        listing.parse_choices(values, "--action", audit_log.ACTIONS),
        listing.parse_last(values, sys.maxsize),
    )
    start = 0.0 if values.one("--since") is None else time.time() - values.seconds("--since", 0, _MAX_SINCE)
    if (uid := os.geteuid()) != 0:
        raise SwitchError("only root can read the audit log of a secure cluster: run this with sudo")
    run_dir = client.run_dir_for(values.one("--run-dir"), os.environ, uid)
    try:
        recorded = audit_log.read(paths.membership_file(run_dir, os.environ, uid))
    except OSError as error:
        raise SwitchError(f"cannot read {error.filename} ({error.strerror}): check that file") from None
    if not recorded and values.one("--output") != "json":
        return print_result("The audit log is empty. Only the hosts of a secure cluster keep one.")
    entries = [
        entry
        for entry in recorded
        if entry["action"] in (actions or audit_log.ACTIONS)
        and datetime.datetime.fromisoformat(entry["time"]).timestamp() >= start
    ]
    entries = entries[max(0, len(entries) - count) :]
    rows = [
        (short_time(entry["time"]), *(entry[key] or None for key in audit_log.AuditEntry._fields)) for entry in entries
    ]
    return report(values, entries, ("TIME", "ACTION", "SUBJECT", "WHO", "FROM", "DETAIL"), rows)


COMMAND = Command(
    "audit",
    "[OPTIONS]",
    "Show who has joined, was refused or removed, or has changed tokens, the policy or the authority.",
    (
        Option("--action", "ACTION", "only entries with this action", many=True),
        Option("--since", "TIME", "only those of the last 30s, 10m, 1h30m, 2d, …"),
        Option("--last", "N", "only the last N", short="-n"),
        OUTPUT,
        RUN_DIR,
    ),
    main,
    """
Each host of a secure cluster keeps its own log, across restarts. All record joins, removals, and changes of the policy
and the authority when they learn of them. Tokens and refused joins are recorded only on the admin host concerned.
The log retains at least the last 2 MiB of refused joins, and 2 MiB of other entries: about 10,000 of each.

JSON: [{time (ISO 8601), action: joined | refused | removed | token-created | token-revoked | policy-applied |
authority-exported | authority-imported | authority-replaced, subject, who (a user or a token), source (a host or an
address), detail}].""",
)
