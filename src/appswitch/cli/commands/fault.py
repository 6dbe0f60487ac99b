"""`appswitch fault`: injects, lists and clears network faults, for testing how programs cope with them."""

import json
from collections.abc import Sequence
from typing import Any

from appswitch.cli.ask import ask, connect_switch
from appswitch.cli.main import print_status, warn
from appswitch.cli.output import listing
from appswitch.cli.output.fault_text import describe, effect_of
from appswitch.cli.output.formatting import Row, age, printable
from appswitch.cli.output.listing import Columns
from appswitch.cli.parsing.options import OUTPUT, RUN_DIR, Option, UsageError, Values
from appswitch.cli.parsing.subcommands import ParentCommand, Subcommand
from appswitch.control.requests import AddFault, ClearFaults, ControlRequest, ListFaults
from appswitch.model import faults
from appswitch.util.text.number import whole

_MAX_NUMBER = 2**31 - 1
_FROM = Option("--from", "PROGRAM", "only this client: a name, part, virtual IP or ID (default: all on this host)")
_TO = Option("--to", "DEST[:PORTS]", "a service, part, outside name, address or range, or localhost")
_DELAY = Option("--connect-delay", "TIME", "let each connect take this much longer")
_CUT = Option("--cut", "", "close the open connections, alone or together with another effect")
_FIRST = Option("--first", "N", "affect only the first N attempts")
_RATE = Option("--rate", "SHARE", "affect only this share of the attempts, such as 0.25 or 25%")
_FOR = Option("--for", "TIME", "end the fault after this time (default: 10m; at most 24h)")
_ALL = Option("--all", "", "also show the last faults that have ended", short="-a")
_EFFECTS = {
    faults.REFUSE: Option("--refuse", "", "refuse connects and datagrams"),
    faults.HANG: Option("--hang", "", "leave connects unanswered, and drop datagrams"),
    faults.DELAY: _DELAY,
    faults.DNS_FAIL: Option("--dns-fail", "", "answer lookups of the name with a server failure"),
}
_COLUMNS = Columns(
    "ID FROM TO EFFECT HITS STATE EXPIRES",
    droppable="STATE EXPIRES",
    computed={
        "FROM": lambda row: row["from"] or "all",
        "EFFECT": effect_of,
        "EXPIRES": lambda row: f"in {age(row['expires_in'])}" if row["expires_in"] else None,
    },
)
_JSON = """{id, from (null for all), to, effect (refuse, hang, delay, dns-fail or null), delay, cut, first (or null),
rate, hits, expires_in, state (active, spent, expired or cleared)}"""


def _add(values: Values, _: list[str]) -> int:
    row = _change(values, _request(values))
    if values.one(OUTPUT.name) == "json":
        print_status(json.dumps(row, indent=2))
    elif row["effect"] is None:
        print_status(f"Cut {_count(row['hits'], 'connection')} to {printable(row['to'])}.")
    else:
        print_status(f"Fault {row['id']} is in force for {age(round(row['expires_in']))}: {describe(row)}.")
    for warning in row["warnings"]:
        warn(printable(warning))
    return 0


def _request(values: Values) -> AddFault:
    """Return the request that the options describe. Raises UsageError if they do not fit together."""
    effects: list[Any] = [effect for effect, option in _EFFECTS.items() if values.flag(option.name)]
    if (to := values.one(_TO.name)) is None:
        raise UsageError("missing --to: name the destination, as in --to db:5432")
    if len(effects) > 1:
        first, second, *_ = (_EFFECTS[effect].name for effect in effects)
        raise UsageError(f"{first} and {second} exclude each other: add a fault for each")
    if not effects and not values.flag(_CUT.name):
        raise UsageError("missing an effect: give --refuse, --hang, --connect-delay, --dns-fail or --cut")
    if not effects and values.flag(_FOR.name):
        raise UsageError("--cut alone happens once, so it takes no --for: add --refuse to keep the clients out")
    return AddFault(
        to=to,
        client=values.one(_FROM.name),
        effect=effects[0] if effects else None,
        delay=values.seconds(_DELAY.name, 0, faults.MAX_DELAY),
        cut=values.flag(_CUT.name),
        first=None if (text := values.one(_FIRST.name)) is None else _number(text, "--first takes a number from 1"),
        rate=_share(values.one(_RATE.name)),
        seconds=values.seconds(_FOR.name, faults.DEFAULT_SECONDS, faults.MAX_SECONDS),
    )


def _number(text: str, expected: str) -> int:
    if (number := whole(text, 1, _MAX_NUMBER)) is None:
        raise UsageError(f"{expected}, not {text[:80]!r}")
    return number


def _share(text: str | None) -> float:
    if text is None:
        return 1.0
    try:
        share = float(text.removesuffix("%")) / (100 if text.endswith("%") else 1)
    except ValueError:
        share = 0.0
    if not 0 < share <= 1:
        raise UsageError(f"--rate takes a share above 0 and up to 1, such as 0.25 or 25%, not {text[:80]!r}")
    return share


def _list(values: Values, _: list[str]) -> int:
    return listing.show(values, _COLUMNS, lambda: ask(values, ListFaults(ended=values.flag(_ALL.name))))


def _clear(values: Values, words: list[str]) -> int:
    ids = [_number(word, "clear takes the IDs that `appswitch fault list` shows") for word in words]
    rows = _change(values, ClearFaults(ids=ids or None))
    return print_status(json.dumps(rows, indent=2) if values.one(OUTPUT.name) == "json" else _summary(rows))


def _summary(rows: Sequence[Row]) -> str:
    lines = [f"Fault {row['id']} has ended after {_count(row['hits'], 'hit')}: {describe(row)}." for row in rows]
    return "\n".join(lines) or "No fault is in force."


def _change(values: Values, request: ControlRequest) -> Any:
    """Send a request only once, because a repeated one would add a second fault."""
    with connect_switch(values) as connection:
        return connection.request(request)["result"]


def _count(number: int, noun: str) -> str:
    return f"{number:,} {noun}{'s' * (number != 1)}"


_ADD = Subcommand(
    "add",
    "",
    "inject a fault",
    _add,
    "Inject a fault between clients of this host and a destination. It is enforced when the command returns.",
    (_FROM, _TO, *_EFFECTS.values(), _CUT, _FIRST, _RATE, _FOR, OUTPUT),
    examples=(
        "--to db:5432 --refuse --first 2",
        "--from api --to db --hang --cut --for 30s",
        "--to api.example.com --connect-delay 2s --rate 25%",
    ),
    details=f"""
A warning names each place where the fault cannot hold. If several faults match, the oldest that takes the attempt
applies. With --cut alone, --first and --rate select among the open connections.

JSON: {_JSON}, and warnings: [text].""",
)
_LIST = Subcommand(
    "list",
    "",
    "list the faults and their hits",
    _list,
    "List the faults that are in force on this host, and how often each has hit.",
    (_ALL, *(option for option in listing.OPTIONS if option is not RUN_DIR)),
    examples=("", "--all"),
    details=f"\nJSON: [{_JSON}].",
)
_CLEAR = Subcommand(
    "clear",
    "[ID]...",
    "end faults",
    _clear,
    "End these faults, or all, and print their final hits. Connects that hang or are delayed then continue.",
    (OUTPUT,),
    examples=("", "3"),
    details="\nJSON: as for `appswitch fault list`.",
)
COMMAND = ParentCommand(
    "fault",
    "Inject network faults between programs and a service or outside name, to test how they cope.",
    (_ADD, _LIST, _CLEAR),
    (RUN_DIR,),
    """
A fault applies to the clients on this host. It always expires, is never saved, and never allows what is denied. Only
root and the switch's user may add or clear one, and not from inside a sandbox or a program with an allow list.""",
    default="list",
    hints={"remove": "clear", "rm": "clear", "delete": "clear", "ls": "list"},
)
