"""Decides why a test's connection has found no server, from the rows of `services` and `ps`. It does no I/O.

The report says if a server listens only on its own loopback or on another port, has ended, or runs in another xdist
worker.
"""

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from appswitch.model.identity import DOMAIN
from appswitch.model.routing.granting import NOT_LISTED
from appswitch.model.serving.awaited_service import AwaitedService
from appswitch.model.telemetry.flow import ENDED, FAILED, NO_LISTENER, NO_OWNER
from appswitch.switch.api.documents import Flow

Rows = Sequence[Mapping[str, Any]]

LOCALHOST = ("127.0.0.1", "::1")
_SEPARATE_WORKERS = "each xdist worker has its own localhost and names, so start the server in every worker"


class EndedServer(NamedTuple):
    """A fixture's program or application that no longer runs. `services` are those that it had when it was ready."""

    name: str
    ending: str
    services: Rows = ()


class KnownServers(NamedTuple):
    """What is known when a test has failed. `ended` is ordered from the newest.

    `other_workers` has the services of each other xdist worker that still runs.
    """

    services: Rows
    programs: Rows
    ended: Sequence[EndedServer]
    other_workers: Mapping[str, Rows]


def missing_server(flow: Flow, servers: KnownServers) -> str | None:
    """Return why the flow has found no server, or None if there is nothing to add to the switch's reason."""
    if not _has_found_nothing(flow):
        return None
    if flow["destination"] in LOCALHOST:
        return _at_localhost(flow, servers)
    name = _name_of(flow)
    service = AwaitedService(name, name, flow["port"])
    if _named(_at_port(servers.services, flow), name) and not service.is_up(servers.services):
        return service.reason(servers.services, servers.programs)
    is_running = bool(_named(servers.programs, name))
    for server in servers.ended:
        if name != server.name and not _named(server.services, name):
            continue
        if service.is_up(server.services):
            return server.ending
        if not is_running:  # a `with` block may have stopped it only because of the failure
            was_refused = server.services and (flow["rule"] or "").startswith(NO_LISTENER)
            return service.reason(server.services, ()) if was_refused else server.ending
    if is_running:
        if service.is_up(servers.services):
            return "it was not ready yet"
        return service.reason(servers.services, servers.programs)
    for worker, services in servers.other_workers.items():
        if _named(services, name):
            return f"it runs in worker {worker}; {_SEPARATE_WORKERS}"
    return None


def other_worker_hint(flows: Sequence[Flow], servers: KnownServers) -> str:
    """Return advice if a server that nothing else accounts for may have been another worker's, and otherwise ""."""
    for flow in flows:
        is_private = flow["destination"] in LOCALHOST or (not flow["port"] and "." not in _name_of(flow))
        if is_private and _has_found_nothing(flow) and missing_server(flow, servers) is None:
            return f"Did another worker start the server? Under --appswitch, {_SEPARATE_WORKERS}."
    return ""


def _at_localhost(flow: Flow, servers: KnownServers) -> str | None:
    own_name = flow["client"].partition("/")[0]
    at_port = _at_port(servers.services, flow)
    if _named(at_port, own_name):  # it listens on the other family, or has started since
        return None
    for server in servers.ended:
        if _named(_at_port(server.services, flow), own_name):
            return server.ending
    if at_port:
        name = at_port[0]["name"]
        return f"{name} has that port, but a localhost of its own; connect to {name}, or start it without a name"
    for worker, services in servers.other_workers.items():
        if _named(_at_port(services, flow), own_name):
            return f"a server listens there in worker {worker}; {_SEPARATE_WORKERS}"
    return None


def _has_found_nothing(flow: Flow) -> bool:
    """Return whether the flow has failed for lack of a server, and not by a policy or an injected fault."""
    rule = flow["rule"] or ""
    if flow["protocol"] == "icmp":  # a ping needs no server
        return False
    if flow["port"]:
        return rule.startswith((NO_LISTENER, NO_OWNER, ENDED, NOT_LISTED))
    return rule.startswith(NOT_LISTED) or (flow["verdict"] == FAILED and not rule.startswith("injected fault"))


def _name_of(flow: Flow) -> str:
    return (flow["service"] or flow["destination"]).partition("/")[0].removesuffix(f".{DOMAIN}")


def _named(rows: Rows, name: str) -> Rows:
    return [row for row in rows if name in (row["name"], row["vip"])]


def _at_port(services: Rows, flow: Flow) -> Rows:
    return [row for row in services if (row["port"], row["protocol"]) == (flow["port"], flow["protocol"])]
