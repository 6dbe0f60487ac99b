"""`appswitch inspect`: shows the identity, programs, listeners, connections and denials of one service or program."""

from __future__ import annotations

import shlex
from collections import Counter

from appswitch.cli.ask import ask
from appswitch.cli.options import OUTPUT, RUN_DIR, Command, UsageError, Values
from appswitch.cli.output import age, age_since, health, local_time, report_all
from appswitch.control.listings import user_name
from appswitch.control.requests import Inspect
from appswitch.model import app_tags


def main(values: Values) -> int:
    if len(values.args) != 1:
        raise UsageError("inspect takes one NAME, virtual IP, program id, pid or instance")
    result = ask(values, Inspect(target=values.args[0]))
    for row in result["programs"]:
        row["user"] = user_name(row["uid"])
        row["command"] = shlex.join(row["command"])
    summary = [
        ("name", app_tags.row_label(result)),
        ("state", health(Counter(row.get("state", "up") for row in result["services"]))),
        ("virtual ip", result["vip"]),
        ("owner", ", ".join(map(user_name, result["owners"]))),
        ("tags", [*result["tags"], *result.get("engine_tags", ())]),
        ("programs", f"{len(result['programs'])} on this host"),
        ("services", len(result["services"])),
        ("connections", len(result["connections"])),
        ("denials", len(result["denials"])),
    ]
    part_column = ("PART",) * any(row.get("part") for row in (*result["programs"], *result["services"]))
    programs = [
        (
            *[row.get("part")] * len(part_column),
            row["id"],
            row["pid"],
            row["user"],
            app_tags.visible_tags(row),
            row["services"],
            age_since(row["since"]),
            row["command"],
        )
        for row in result["programs"]
    ]
    services = [
        (
            *[row.get("part")] * len(part_column),
            row["port"],
            row["protocol"],
            row["host"],
            row["program"],
            row["bound"],
            row["address"],
            row["published"],
            row["transport"],
            row["balance"],
            row["weight"],
            age(row["since_s"]),
        )
        for row in result["services"]
    ]
    not_up = dict.fromkeys(  # a program may listen on one port with IPv4 and with IPv6
        (row["port"], row["protocol"], row["host"], row["program"], row["state"], row.get("state_reason"))
        for row in result["services"]
        if row.get("state", "up") != "up"
    )
    connections = [
        (row["program"], row["local"], row["peer"], row["side"], row["transport"]) for row in result["connections"]
    ]
    denials = [
        (local_time(row["time"]), row["client"], row["service"], row["destination"], row["port"], row["rule"])
        for row in result["denials"]
    ]
    return report_all(
        values,
        result,
        [
            (("WHAT", "VALUE"), summary),
            ((*part_column, "ID", "PID", "USER", "TAGS", "PORTS", "AGE", "COMMAND"), programs),
            (
                (
                    *(*part_column, "PORT", "PROTOCOL", "HOST", "PROGRAM", "BOUND", "ADDRESS"),
                    *("PUBLISHED", "TRANSPORT", "BALANCE", "WEIGHT", "AGE"),
                ),
                services,
            ),
            (("PORT", "PROTOCOL", "HOST", "PROGRAM", "STATE", "REASON"), list(not_up)),
            (("PROGRAM", "LOCAL", "PEER", "SIDE", "TRANSPORT"), connections),
            (("TIME", "CLIENT", "SERVICE", "DESTINATION", "PORT", "RULE"), denials),
        ],
    )


COMMAND = Command(
    "inspect",
    "[OPTIONS] NAME",
    "Show the details of one service or program, given by name, part, virtual IP, program ID, PID or instance.",
    (OUTPUT, RUN_DIR),
    main,
    """
It shows the identity, the programs and connections on this host, the listeners on all hosts, the state of
each one that is not up, and the last 20 denials. Only an instance's own host shows the reason for its state.

JSON: {name, part, vip, owners: [uid], tags: [text], engine_tags: [text], programs: [as `ps`, with options],
services: [as `services`], connections: [as `ps --connections`], denials: [as `denials`]}.""",
    takes_args=True,
    mixed=True,
)
