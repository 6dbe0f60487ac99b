"""The endpoints of the HTTP API: their paths and parameters, and the control socket requests that answer them.

`server` dispatches HTTP requests with `find`, and `openapi` generates the API's description from `ROUTES`.
"""

import re
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from functools import partial
from http import HTTPStatus
from typing import Any
from urllib.parse import parse_qs, unquote

from appswitch.control import listings, wire
from appswitch.control.requests import (
    ControlRequest,
    GetStatus,
    GetTraffic,
    HistoryQuery,
    Inspect,
    ListDenials,
    ListEvents,
    ListFlows,
    ListMembers,
    ListPrograms,
    ListServices,
    ManageKeys,
    ManagePolicy,
    ResolveTarget,
)
from appswitch.model.apps import app_tags
from appswitch.model.telemetry.event import KINDS
from appswitch.model.telemetry.flow import DEFAULT_LIMIT, MAX_LIMIT, VERDICTS, matches
from appswitch.switch.api import documents
from appswitch.switch.api.web import HttpRefusal
from appswitch.util.text.number import whole

#: Sends a request to the switch's control socket, and returns its result.
Ask = Callable[[ControlRequest], Any]
Arguments = dict[str, Any]
Handler = Callable[[Ask, Arguments], Any]
_BOOLEANS = {"true": True, "1": True, "": True, "false": False, "0": False}
#: Seconds between two polls of a stream.
_POLL_INTERVAL = 0.25


@dataclass(frozen=True, slots=True)
class Parameter:
    """A query or path parameter. `kind` is str, bool, list[str], or int with a range from 1 to `maximum`.

    `key` is the name of its field in the control request, if that differs from `name`.
    """

    name: str
    description: str
    kind: Any = str
    maximum: int = 0
    choices: tuple[str, ...] = ()
    key: str = ""

    def parse(self, texts: list[str]) -> Any:
        """Convert the values given for this parameter. Raises HttpRefusal if they are invalid."""
        if self.kind == list[str]:
            return [replace(self, kind=str).parse([text]) for text in texts]
        if len(texts) > 1:
            raise HttpRefusal(HTTPStatus.BAD_REQUEST, f"{self.name} was given twice")
        text_value = texts[0].strip().lower()
        value: object
        if self.kind is int:
            value, expected = whole(text_value, 1, self.maximum), f"a number from 1 to {self.maximum}"
        elif self.kind is bool:
            value, expected = _BOOLEANS.get(text_value), "true or false"
        elif self.choices:
            value, expected = text_value if text_value in self.choices else None, f"one of {', '.join(self.choices)}"
        else:
            return texts[0]
        if value is None:
            raise HttpRefusal(HTTPStatus.BAD_REQUEST, f"{self.name} takes {expected}, not {texts[0][:80]!r}")
        return value


@dataclass(frozen=True, slots=True)
class ApiRoute:
    """One GET endpoint. `document` is the type of its response, which the CLI command `command` also prints.

    If `stream` is set, `handler` yields lists of such documents.
    """

    path: str
    command: str
    summary: str
    document: Any
    handler: Handler
    parameters: tuple[Parameter, ...] = ()
    stream: bool = False

    @property
    def name(self) -> str:
        """The OpenAPI operation id, which is also the name of the method in `appswitch.client`."""
        return ("follow_" if self.stream else "") + self.path.split("/")[2]

    def has_in_path(self, parameter: Parameter) -> bool:
        return f"{{{parameter.name}}}" in self.path


def _forward(build: Callable[..., ControlRequest], transform: Callable[[Any], Any] = lambda result: result) -> Handler:
    """Return a handler that builds a control request from the arguments, sends it, and transforms the result."""
    return lambda ask, arguments: transform(ask(build(**arguments)))


def _matching_services(ask: Ask, arguments: Arguments) -> Any:
    return [
        row
        for row in ask(ListServices())
        if matches(arguments.get("name"), row["name"], app_tags.row_label(row), row["vip"])
        and matches(arguments.get("host"), row["host"])
        and matches(arguments.get("state"), row["state"])
        and arguments.get("port") in (None, row["port"])
        and all(matches(tag, *row["tags"], *row["engine_tags"]) for tag in arguments.get("tag", ()))
    ]


def follow(ask: Ask, query: HistoryQuery) -> Iterator[list[Any]]:
    """Return an endless iterator of batches: first the rows that match `query`, then the new rows of each poll.

    A batch is often empty. New warnings and lost records appear in it as {"warning": ...} rows.
    """

    def batches(result: wire.Message) -> Iterator[list[Any]]:
        reported: list[str] = []
        while True:
            gaps = [warning for warning in result["warnings"] if warning not in reported]
            if result["lost"]:
                gaps.append(f"{result['lost']} {query.op} arrived too fast and were lost")
            reported = result["warnings"]
            yield [*({"warning": warning} for warning in gaps), *result[query.op]]
            time.sleep(_POLL_INTERVAL)
            result = ask(query | HistoryQuery(seconds=None, limit=MAX_LIMIT, cursor=result["cursor"]))

    return batches(ask(query))  # the first query runs now, so that a refusal still determines the HTTP status


def _history_routes(
    kind: type[HistoryQuery], subject: str, document: Any, *filters: Parameter, all_hosts: bool = False
) -> tuple[ApiRoute, ApiRoute]:
    """Return the list route and the stream route for flows (connection attempts) or for events."""
    name = kind.op  # "flows" or "events"
    parameters = (
        *filters,
        _SECONDS,
        Parameter(
            "limit",
            f"Return only the newest N. A list has {DEFAULT_LIMIT} by default, or the maximum if seconds is given.",
            int,
            MAX_LIMIT,
        ),
        replace(_ALL_HOSTS, description=f"Ask all hosts of the cluster; {str(all_hosts).lower()} by default."),
    )

    def build_query(arguments: Arguments, default_limit: int) -> HistoryQuery:
        defaults = kind(all_hosts=all_hosts, limit=MAX_LIMIT if "seconds" in arguments else default_limit)
        return defaults | kind(**arguments)

    def listing(ask: Ask, arguments: Arguments) -> Any:
        return ask(build_query(arguments, DEFAULT_LIMIT))[name]

    def stream(ask: Ask, arguments: Arguments) -> Any:
        return follow(ask, build_query(arguments, default_limit=0))

    summary = f"{subject}, one on each line as they happen. Past ones come first if seconds or limit is given."
    line = document | documents.Gap
    return (
        ApiRoute(f"/v1/{name}", name, f"{subject}, the oldest first.", list[document], listing, parameters),
        ApiRoute(f"/v1/{name}/stream", f"{name} -f", summary, line, stream, parameters, stream=True),
    )


_SECONDS = Parameter("seconds", "Only those of the last N seconds.", int, 10**9)
_ALL_HOSTS = Parameter("all_hosts", "Ask all hosts of the cluster.", bool)
ROUTES = (
    ApiRoute("/v1/status", "status", "The switch's status.", documents.Status, _forward(GetStatus, listings.status)),
    ApiRoute(
        "/v1/programs",
        "ps",
        "This host's programs.",
        list[documents.Program],
        _forward(ListPrograms, listings.programs),
    ),
    ApiRoute(
        "/v1/services",
        "services",
        "The instances on all hosts.",
        list[documents.Service],
        _matching_services,
        (
            Parameter("name", "A name, a part such as shop/api, a pattern such as web-*, or a virtual IP."),
            Parameter("port", "At this port.", int, 65535),
            Parameter("host", "On this host; a name or a pattern."),
            Parameter("state", "In this state, such as up."),
            Parameter("tag", "With all of these tags, such as tier=db or tier=*.", list[str]),
        ),
    ),
    ApiRoute("/v1/members", "members", "The hosts of the cluster.", list[documents.Member], _forward(ListMembers)),
    ApiRoute(
        "/v1/denials", "denials", "The connections that policy denied.", list[documents.Denial], _forward(ListDenials)
    ),
    ApiRoute(
        "/v1/connections",
        "ps --connections",
        "The ends of open connections on this host.",
        list[documents.Connection],
        _forward(partial(ListPrograms, connections=True)),
    ),
    ApiRoute(
        "/v1/ports/{port}",
        "ps --port PORT",
        "The processes that listen at a port.",
        list[documents.PortOwner],
        _forward(ListPrograms, listings.programs),
        (Parameter("port", "A program's TCP or UDP port, or a host port at which one is published.", int, 65535),),
    ),
    ApiRoute(
        "/v1/inspect/{target}",
        "inspect TARGET",
        "The details of one service or program.",
        documents.Inspection,
        _forward(Inspect, listings.inspection),
        (Parameter("target", "A name, part (shop%2Fapi), virtual IP, program id, pid or instance."),),
    ),
    ApiRoute(
        "/v1/resolve/{target}",
        "resolve TARGET",
        "What a connection would do, and why.",
        documents.Resolution,
        _forward(ResolveTarget),
        (
            Parameter("target", "NAME, NAME:PORT or a virtual IP."),
            Parameter("client", "Ask as this program of this host.", key="as_"),
            Parameter("tag", "Without a client: ask as a program with these tags.", list[str], key="tags"),
        ),
    ),
    ApiRoute(
        "/v1/keys",
        "key list",
        "The names of the cluster's keys; for the switch's owner and root.",
        list[documents.Key],
        _forward(partial(ManageKeys, action="list")),
    ),
    ApiRoute(
        "/v1/policy",
        "policy show",
        "The policy in force; null when there is none.",
        documents.Policy | None,
        _forward(partial(ManagePolicy, action="show", version=None)),
        (Parameter("version", "Another version, by its number or id."),),
    ),
    ApiRoute(
        "/v1/policies",
        "policy history",
        "The last versions of the policy.",
        list[documents.Policy],
        _forward(partial(ManagePolicy, action="history")),
    ),
    ApiRoute(
        "/v1/traffic",
        "top",
        "Rates, open connections and set-up times, by service and by client.",
        documents.Traffic,
        _forward(GetTraffic),
        (_SECONDS, _ALL_HOSTS),
    ),
    *_history_routes(
        ListFlows,
        "Connection attempts and UDP conversations",
        documents.Flow,
        Parameter("client", "A name, a pattern such as web-*, or an address."),
        Parameter("service", "A name, a pattern or an address."),
        Parameter("verdict", "With one of these verdicts.", list[str], choices=VERDICTS, key="verdicts"),
    ),
    *_history_routes(
        ListEvents,
        "What was added, removed or changed",
        documents.Event,
        Parameter("name", "A name, or a pattern such as web-*."),
        Parameter("kind", "Of one of these kinds.", list[str], choices=KINDS, key="kinds"),
        all_hosts=True,
    ),
)
#: Each route with a regular expression for its path, in which {name} has become a named group.
_PATTERNS = [(re.compile(re.sub(r"\{(\w+)\}", r"(?P<\1>[^/]+)", route.path) + "/?"), route) for route in ROUTES]


def find(path: str, query: str) -> tuple[ApiRoute, Arguments]:
    """Return the matching route, and its arguments keyed by control request field. Raises HttpRefusal if invalid."""
    for pattern, route in _PATTERNS:
        if match := pattern.fullmatch(path):
            given = parse_qs(query, keep_blank_values=True)
            known = [param.name for param in route.parameters if not route.has_in_path(param)]
            if unknown := [name for name in given if name not in known]:
                message = f"unknown parameter {unknown[0][:80]!r}: {route.path} takes {', '.join(known) or 'none'}"
                raise HttpRefusal(HTTPStatus.BAD_REQUEST, message)
            given |= {name: [unquote(text)] for name, text in match.groupdict().items()}
            return route, {
                param.key or param.name: param.parse(given[param.name])
                for param in route.parameters
                if param.name in given
            }
    raise HttpRefusal(HTTPStatus.NOT_FOUND, f"unknown path {path[:80]!r}: /openapi.json lists all")
