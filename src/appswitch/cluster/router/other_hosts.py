"""Sends control requests to other hosts' switches, through this host's router process (router/host_queries.py)."""

import os
import socket
from collections.abc import Mapping
from typing import Any, NotRequired, TypedDict

from appswitch.cluster import member_list
from appswitch.control import wire
from appswitch.control.paths import RunDir
from appswitch.control.requests import (
    AskHosts,
    ChangeTags,
    Drain,
    GetApp,
    GetTraffic,
    ListEvents,
    ListFlows,
    ListPrograms,
    ListServices,
    ReleaseHolds,
)
from appswitch.model.address import unpack
from appswitch.model.apps import app_tags
from appswitch.table.store import Table

#: The only operations that one host may request of another.
OPERATIONS = (
    Drain.op,
    ChangeTags.op,
    ListEvents.op,
    ListFlows.op,
    ListPrograms.op,
    ListServices.op,
    GetTraffic.op,
    GetApp.op,
    ReleaseHolds.op,
)
#: The operations that change the other host. In a secure cluster they need an admin's signature.
ADMIN_OPERATIONS = (Drain.op, ChangeTags.op, ReleaseHolds.op)
#: Seconds to wait for a host's first response.
FIRST_RESPONSE_TIMEOUT = 3.0
#: Seconds to wait for all answers.
ANSWER_TIMEOUT = 10.0
#: The request key that holds the remote user for whom the router makes a request.
ON_BEHALF = "on_behalf_of"
_STANDBY = "its switch is down, with programs on standby: repeat this when it is up, or choose a host with --host"


class HostAnswers(TypedDict):
    """The results by host, each in any form, and the `problems` of the hosts that have none.

    `unreached` lists the hosts among `problems` that did not answer, as opposed to those that declined. `warnings`
    replaces the problem of a failed host that did not run the program in question.
    """

    answers: dict[str, Any]
    problems: dict[str, str]
    unreached: list[str]
    warnings: NotRequired[dict[str, str]]


def socket_path(run_dir: RunDir) -> str:
    return f"{run_dir.state}/ask"  # this path must be no longer than the control socket's


def names(table: Table) -> list[str]:
    """Return the names of the other hosts that have not left."""
    return [
        name
        for name, record in table.members().items()
        if member_list.is_switch(record) and not record["own"] and record["state"] != "left"
    ]


def running(table: Table, name: str) -> list[str]:
    """Return the other hosts that have a program with this name or virtual IP, or a listener labelled APP/PART."""
    if app_tags.split(name)[1]:
        return sorted({row.host for row in table.all_services() if row.remote and row.label == name})
    return [host for host in names(table) if _runs(table, host, name)]


def _runs(table: Table, host: str, name: str) -> bool:
    return any(
        name in (claim.name, unpack(vip)) for vip, claims in table.claims_of_host(host).items() for claim in claims
    )


def acting_user(uid: int, message: wire.Message) -> int:
    """Return the user whose rights apply to a request. Only the switch's own user may act for another."""
    other = message.get(ON_BEHALF)
    return other if isinstance(other, int) and uid == os.geteuid() else uid


def ask(run_dir: RunDir, uid: int, requests: Mapping[str, wire.Message]) -> HostAnswers:
    """Send each host its request in parallel, on behalf of this user, and block until all answer or time out."""
    if not requests:
        return HostAnswers(answers={}, problems={}, unreached=[])
    try:
        with socket.socket(socket.AF_UNIX) as router:
            router.settimeout(ANSWER_TIMEOUT + 2)
            router.connect(socket_path(run_dir))
            # A user who can read the cluster's keys has all rights on all hosts.
            message = {"uid": None if uid in (0, os.geteuid()) else uid, "requests": requests}
            wire.send(router, message, limit=wire.REPLY_LIMIT)
            replies = wire.receive(router)
    except OSError, wire.MalformedMessage:
        problem = "it was not asked, because this host's router does not answer: see `appswitch status`"
        return HostAnswers(answers={}, problems=dict.fromkeys(requests, problem), unreached=list(requests))
    return HostAnswers(
        answers={host: reply.get("result") for host, reply in replies.items() if reply.get("ok")},
        problems={host: str(reply.get("error")) for host, reply in replies.items() if not reply.get("ok")},
        unreached=[host for host, reply in replies.items() if reply.get("unreached")],
    )


def forward(run_dir: RunDir, table: Table, uid: int, request: AskHosts) -> HostAnswers:
    """Send one request to the named hosts, or to all others, and collect their answers."""
    known_hosts = names(table)
    hosts = known_hosts if request.hosts is None else request.hosts
    result = ask(run_dir, uid, {host: request.request for host in known_hosts if host in hosts})
    members = table.members()
    problems = result["problems"]
    for host in hosts:
        if host not in known_hosts:
            is_on_standby = members.get(host, {}).get("standby")
            problems[host] = _STANDBY if is_on_standby else "it is not another host of this cluster"
    if (name := request.name) is not None:  # ignore the problems of hosts that do not run this program
        result["warnings"] = {}
        for host in problems.keys() & members.keys():
            state = members[host]["state"]
            last_names = members[host].get("names")
            if state == "alive" and host not in result["unreached"] and not _runs(table, host, name):
                del problems[host]
            elif last_names is not None and name not in last_names:
                del problems[host]
                if state == "failed":
                    result["warnings"][host] = f"it has failed and was not asked; it did not run {name} when last seen"
    return result
