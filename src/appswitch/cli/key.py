"""`appswitch key`: lists the cluster's encryption keys, and adds, activates or removes one on all hosts."""

from __future__ import annotations

import sys

from appswitch.cli.ask import ask_own
from appswitch.cli.main import warn
from appswitch.cli.options import OUTPUT, RUN_DIR, Command, Option, UsageError, Values
from appswitch.cli.output import Row, printable, report
from appswitch.control.requests import ManageKeys

#: The valid numbers of arguments of each subcommand.
_ARG_COUNTS = {"list": [0], "add": [0, 1], "use": [1], "remove": [1]}
_FORCE = Option("--force", help="use or remove a key even if some hosts are not ready; they will need a new token")


def main(values: Values) -> int:
    action, *args = values.args or [""]
    if action not in _ARG_COUNTS or len(args) not in _ARG_COUNTS[action]:
        raise UsageError("missing subcommand: list, add [KEY], use NAME or remove NAME")
    if args == ["-"]:  # read the key from standard input, so that it does not appear in the process list
        args = [sys.stdin.readline()]
    keys = ask_own(values, ManageKeys(action=action, key=args[0] if args else None, force=values.flag("--force")))
    code = report(values, keys, ("KEY", "DOES", "USED", "HOSTS", "MISSING"), [_row(key) for key in keys])
    incomplete = action != "list" and any(key["missing"] for key in keys)
    if unconfirmed := sorted({host for key in keys for host in key.get("unconfirmed", ())}):
        warn(printable(f"these hosts have not confirmed the change: {', '.join(unconfirmed)}; see `appswitch members`"))
    return code or (3 if incomplete or unconfirmed else 0)


def _row(key: Row) -> tuple[object, ...]:
    missing = [f"{host['host']} ({host['state']})" for host in key["missing"]]
    purpose = "encrypt, decrypt" if key["primary"] else "decrypt"
    # "worn" is the used fraction of the packets that one key may encrypt. Version 0.1.0 does not report it.
    usage = f"{100 * key['worn']:.0f} %" if "worn" in key else None
    return (key["key"], purpose, usage, f"{key['hosts']}/{key['of']}", missing)


COMMAND = Command(
    "key",
    "list | add [KEY] | use NAME | remove NAME [OPTIONS]",
    "List or rotate the cluster's keys, on all hosts and without downtime.",
    (_FORCE, OUTPUT, RUN_DIR),
    main,
    """
To rotate the key:

    appswitch key add          add a key that all hosts accept
    appswitch key use NAME     encrypt with it; `appswitch token` includes it
    appswitch key remove OLD   stop accepting the old key

Each step returns when all live hosts have confirmed it, and lists the keys by their names, which are not secret.
MISSING lists the hosts that have not confirmed a key. A host that was down catches up when it returns, unless all
of its keys were removed. In that case it needs `appswitch leave` and a new token. Therefore `use` fails while a
live host lacks the key, and `remove` fails while any host, live or failed, does not encrypt with the new
one. --force overrides both.
USED is how much of its encryption limit a key has used. At 50 % the key is rotated automatically.

KEY is 16, 24 or 32 random bytes in base64, or `-` to read it from standard input. By default one is generated.
Rotation does not lock out an attacker who has the old key and has recorded the traffic. In that case, create a new
cluster.

Exit code 3: done, but a host is missing.

JSON: [{key, primary, worn (USED, from 0 to 1), hosts (how many have it), of (how many hosts there are),
missing: [{host, state}], unconfirmed: [host] (only if live hosts have not confirmed a change)}].""",
    takes_args=True,
)
