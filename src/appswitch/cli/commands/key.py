"""`appswitch key`: lists the cluster's encryption keys, and adds, activates or removes one on all hosts."""

import sys
from functools import partial

from appswitch.cli.ask import ask_own
from appswitch.cli.main import warn
from appswitch.cli.output.formatting import Row, printable, report
from appswitch.cli.parsing.options import OUTPUT, RUN_DIR, Option, Values
from appswitch.cli.parsing.subcommands import ParentCommand, Subcommand
from appswitch.control.requests import ManageKeys

_FORCE = Option("--force", help="do it even if some hosts are not ready; they will need a new token")


def _manage(action: str, values: Values, args: list[str]) -> int:
    """Perform an action on all hosts, and list the keys."""
    if args == ["-"]:  # read the key from standard input, so that it does not appear in the process list
        args = [sys.stdin.readline()]
    keys = ask_own(values, ManageKeys(action=action, key=args[0] if args else None, force=values.flag("--force")))
    code = report(values, keys, ("KEY", "DOES", "USED", "HOSTS", "MISSING"), [_row(key) for key in keys])
    incomplete = action != "list" and any(key["missing"] for key in keys)
    if unconfirmed := sorted({host for key in keys for host in key.get("unconfirmed", ())}):
        warn(printable(f"these hosts have not confirmed the change: {', '.join(unconfirmed)}; see `appswitch members`"))
    for cause in dict.fromkeys(cause for key in keys for cause in key.get("causes", ())):
        warn(printable(cause))
    return code or (3 if incomplete or unconfirmed else 0)


def _row(key: Row) -> tuple[object, ...]:
    missing = [f"{host['host']} ({host['state']})" for host in key["missing"]]
    purpose = "encrypt, decrypt" if key["primary"] else "decrypt"
    # "worn" is the used fraction of the packets that one key may encrypt.
    usage = f"{100 * key['worn']:.0f} %"
    return (key["key"], purpose, usage, f"{key['hosts']}/{key['of']}", missing)


_RESULT = """It returns when all live hosts have confirmed it, and prints what `appswitch key list` does.
Exit code 3: done, but a host is missing."""
_LIST = Subcommand(
    "list",
    "",
    "list the keys, and the hosts that lack one",
    partial(_manage, "list"),
    "List the cluster's keys by their names, which are not secret.",
    examples=("", "-o json"),
    details="""
MISSING lists the hosts that have not confirmed a key.
USED is how much of its encryption limit a key has used. At 50 % the key is rotated automatically.

JSON: [{key, primary, worn (USED, from 0 to 1), hosts (how many have it), of (how many hosts there are),
missing: [{host, state}], unconfirmed: [host] (only if live hosts have not confirmed a change), causes: [text] (only if
those have said why)}].""",
)
_ADD = Subcommand(
    "add",
    "[KEY]",
    "add a key that all hosts accept",
    partial(_manage, "add"),
    "Add a key that all hosts accept.",
    examples=("", "- < key.txt"),
    details=f"""
KEY is 16, 24 or 32 random bytes in base64, or `-` to read it from standard input. By default one is generated.

{_RESULT}""",
)
_USE = Subcommand(
    "use",
    "NAME",
    "encrypt with a key",
    partial(_manage, "use"),
    "Make all hosts encrypt with this key. `appswitch token` then includes it.",
    (_FORCE,),
    examples=("5d41c0a2",),
    details=f"It fails while a live host lacks the key.\n\n{_RESULT}",
)
_REMOVE = Subcommand(
    "remove",
    "NAME",
    "stop accepting a key",
    partial(_manage, "remove"),
    "Make all hosts stop accepting this key.",
    (_FORCE,),
    examples=("9b2e77f1",),
    details=f"It fails while any host, live or failed, does not encrypt with the new key.\n\n{_RESULT}",
)
COMMAND = ParentCommand(
    "key",
    "List or rotate the cluster's keys, on all hosts and without downtime.",
    (_LIST, _ADD, _USE, _REMOVE),
    (OUTPUT, RUN_DIR),
    """
To rotate the key, add a new one, use it, and remove the old one. A host that was down catches up when it returns,
unless all of its keys were removed. In that case it needs `appswitch leave` and a new token.

Rotation does not lock out an attacker who has the old key and has recorded the traffic. In that case, create a new
cluster.""",
)
