"""What the API can be asked: paths, their parameters, and the requests to the control socket that answer them."""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from http import HTTPStatus
from typing import Any
from urllib.parse import parse_qs, unquote

from appswitch.control import listings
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
from appswitch.model import app_tags
from appswitch.model.event import KINDS
from appswitch.model.flow import DEFAULT_LIMIT, MAX_LIMIT, VERDICTS, matches
from appswitch.switch.api import documents, streams
from appswitch.switch.api.web import Refused
from appswitch.text.number import whole

#: Gives the result of a request to the control socket.
Ask = Callable[[ControlRequest], Any]
Arguments = dict[str, Any]
Answer = Callable[[Ask, Arguments], Any]
_TRUTH = {"true": True, "1": True, "": True, "false": False, "0": False}


@dataclass(frozen=True, slots=True)
class Parameter:
    """`kind`: str, bool, list[str], or int from 1 to `most`. `key`: its field in the request, if that differs."""

    name: str
    meaning: str
    kind: Any = str
    most: int = 0
    choices: tuple[str, ...] = ()
    key: str = ""

    def read(self, texts: list[str]) -> Any:
        """Refused."""
        if self.kind == list[str]:
            return [replace(self, kind=str).read([text]) for text in texts]
        if len(texts) > 1:
            raise Refused(HTTPStatus.BAD_REQUEST, f"{self.name} was given twice")
        word = texts[0].strip().lower()
        found: object
        if self.kind is int:
            found, takes = whole(word, 1, self.most), f"a number from 1 to {self.most}"
        elif self.kind is bool:
            found, takes = _TRUTH.get(word), "true or false"
        elif self.choices:
            found, takes = word if word in self.choices else None, f"one of {', '.join(self.choices)}"
        else:
            return texts[0]
        if found is None:
            raise Refused(HTTPStatus.BAD_REQUEST, f"{self.name} takes {takes}, not {texts[0][:80]!r}")
        return found


@dataclass(frozen=True, slots=True)
class Route:
    """`command` prints the same `document`. The answer of a stream yields lists of such documents."""

    path: str
    command: str
    summary: str
    document: Any
    answer: Answer
    parameters: tuple[Parameter, ...] = ()
    stream: bool = False

    @property
    def name(self) -> str:
        """That of its method in `appswitch.client`, too."""
        return ("follow_" if self.stream else "") + self.path.split("/")[2]

    def has_in_path(self, parameter: Parameter) -> bool:
        return f"{{{parameter.name}}}" in self.path


def _asking(build: Callable[..., ControlRequest], finish: Callable[[Any], Any] = lambda found: found) -> Answer:
    return lambda ask, arguments: finish(ask(build(**arguments)))


def _services(ask: Ask, arguments: Arguments) -> Any:
    return [
        row
        for row in ask(ListServices())
        if matches(arguments.get("name"), row["name"], app_tags.row_label(row), row["vip"])
        and matches(arguments.get("host"), row["host"])
        and matches(arguments.get("state"), row["state"])
        and arguments.get("port") in (None, row["port"])
        and all(matches(tag, *row["tags"], *row["engine_tags"]) for tag in arguments.get("tag", ()))
    ]


def _recorded(
    kind: type[HistoryQuery], what: str, document: Any, *filters: Parameter, all_hosts: bool = False
) -> tuple[Route, Route]:
    """The list and the stream of flows, or of events."""
    name = kind.op
    parameters = (
        *filters,
        _SECONDS,
        Parameter(
            "limit",
            f"The maximum number, newest kept. A list has {DEFAULT_LIMIT} by default, or the most with seconds.",
            int,
            MAX_LIMIT,
        ),
        replace(_ALL_HOSTS, meaning=f"Ask all hosts of the cluster; {str(all_hosts).lower()} by default."),
    )

    def question(arguments: Arguments, limit: int) -> HistoryQuery:
        return kind(all_hosts=all_hosts, limit=MAX_LIMIT if "seconds" in arguments else limit) | kind(**arguments)

    def listing(ask: Ask, arguments: Arguments) -> Any:
        return ask(question(arguments, DEFAULT_LIMIT))[name]

    def follow(ask: Ask, arguments: Arguments) -> Any:
        return streams.follow(ask, question(arguments, 0))

    summary = f"{what}, one on each line as they happen. Past ones come first if seconds or limit is given."
    return (
        Route(f"/v1/{name}", name, f"{what}, the oldest first.", list[document], listing, parameters),
        Route(f"/v1/{name}/stream", f"{name} -f", summary, document | documents.Gap, follow, parameters, stream=True),
    )


_SECONDS = Parameter("seconds", "Only those of the last N seconds.", int, 10**9)
_ALL_HOSTS = Parameter("all_hosts", "Ask all hosts of the cluster.", bool)
ROUTES = (
    Route("/v1/status", "status", "The switch's status.", documents.Status, _asking(GetStatus, listings.status)),
    Route(
        "/v1/programs", "ps", "This host's programs.", list[documents.Program], _asking(ListPrograms, listings.programs)
    ),
    Route(
        "/v1/services",
        "services",
        "The instances on all hosts.",
        list[documents.Service],
        _services,
        (
            Parameter("name", "A name, a part such as shop/api, a pattern such as web-*, or a virtual IP."),
            Parameter("port", "At this port.", int, 65535),
            Parameter("host", "On this host; a name or a pattern."),
            Parameter("state", "In this state, such as up."),
            Parameter("tag", "With all of these tags, such as tier=db or tier=*.", list[str]),
        ),
    ),
    Route("/v1/members", "members", "The hosts of the cluster.", list[documents.Member], _asking(ListMembers)),
    Route(
        "/v1/denials", "denials", "The connections that policy denied.", list[documents.Denial], _asking(ListDenials)
    ),
    Route(
        "/v1/connections",
        "ps --connections",
        "The ends of open connections on this host.",
        list[documents.Connection],
        _asking(partial(ListPrograms, connections=True)),
    ),
    Route(
        "/v1/ports/{port}",
        "ps --port PORT",
        "The processes that listen at a port.",
        list[documents.PortOwner],
        _asking(ListPrograms, listings.programs),
        (Parameter("port", "Of TCP or UDP, or a published one.", int, 65535),),
    ),
    Route(
        "/v1/inspect/{target}",
        "inspect TARGET",
        "The details of one service or program.",
        documents.Inspection,
        _asking(Inspect, listings.inspection),
        (Parameter("target", "A name, part (shop%2Fapi), virtual IP, program id, pid or instance."),),
    ),
    Route(
        "/v1/resolve/{target}",
        "resolve TARGET",
        "What a connection would do, and why.",
        documents.Resolution,
        _asking(ResolveTarget),
        (
            Parameter("target", "NAME, NAME:PORT or a virtual IP."),
            Parameter("client", "Ask as this program of this host.", key="as_"),
            Parameter("tag", "Without a client: ask as a program with these tags.", list[str], key="tags"),
        ),
    ),
    Route(
        "/v1/keys",
        "key list",
        "The names of the cluster's keys; for the switch's owner and root.",
        list[documents.Key],
        _asking(partial(ManageKeys, action="list")),
    ),
    Route(
        "/v1/policy",
        "policy show",
        "The policy in force; null when there is none.",
        documents.Policy | None,
        _asking(partial(ManagePolicy, action="show", version=None)),
        (Parameter("version", "Another version, by its number or id."),),
    ),
    Route(
        "/v1/policies",
        "policy history",
        "The last versions of the policy.",
        list[documents.Policy],
        _asking(partial(ManagePolicy, action="history")),
    ),
    Route(
        "/v1/traffic",
        "top",
        "Rates, open connections and set-up times, by service and by client.",
        documents.Traffic,
        _asking(GetTraffic),
        (_SECONDS, _ALL_HOSTS),
    ),
    *_recorded(
        ListFlows,
        "Connects and conversations",
        documents.Flow,
        Parameter("client", "A name, a pattern such as web-*, or an address."),
        Parameter("service", "A name, a pattern or an address."),
        Parameter("verdict", "With one of these verdicts.", list[str], choices=VERDICTS, key="verdicts"),
    ),
    *_recorded(
        ListEvents,
        "What was added, removed or changed",
        documents.Event,
        Parameter("name", "A name, or a pattern such as web-*."),
        Parameter("kind", "Of one of these kinds.", list[str], choices=KINDS, key="kinds"),
        all_hosts=True,
    ),
)
_PATTERNS = [(re.compile(re.sub(r"\{(\w+)\}", r"(?P<\1>[^/]+)", route.path) + "/?"), route) for route in ROUTES]


def find(path: str, query: str) -> tuple[Route, Arguments]:
    """The route, and its arguments by their fields in the request. Refused."""
    for pattern, route in _PATTERNS:
        if match := pattern.fullmatch(path):
            given = parse_qs(query, keep_blank_values=True)
            _check_names(route, list(given))
            given |= {name: [unquote(text)] for name, text in match.groupdict().items()}
            return route, {p.key or p.name: p.read(given[p.name]) for p in route.parameters if p.name in given}
    raise Refused(HTTPStatus.NOT_FOUND, f"unknown path {path[:80]!r}: /openapi.json lists all")


def _check_names(route: Route, names: list[str]) -> None:
    known = [parameter.name for parameter in route.parameters if not route.has_in_path(parameter)]
    for name in names:
        if name not in known:
            takes = ", ".join(known) or "none"
            raise Refused(HTTPStatus.BAD_REQUEST, f"unknown parameter {name[:80]!r}: {route.path} takes {takes}")
