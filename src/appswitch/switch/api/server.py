"""The API's process: it answers HTTP by asking the control socket, and ends when nobody has asked for a while."""

from __future__ import annotations

import json
import os
import socket
import threading
import time
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from functools import partial
from http import HTTPStatus
from typing import Any

from appswitch.control import client
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.control.requests import ControlRequest
from appswitch.linux import priority
from appswitch.switch.api import documents, metrics, openapi, routes, web
from appswitch.switch.api.web import Refused, Request, Response
from appswitch.text.documents import indented

#: Seconds without a client after which the process ends: more than lie between two usual scrapes.
_IDLE = 150.0
#: Seconds for which the port answers with the same metrics: strangers may reach it, and each reading costs processes.
_FRESH = 1.0
#: Sentences in the header of warnings at most.
_WARNINGS = 10


def run(run_dir: RunDir, api: int | None, port: int | None) -> None:
    """Serve the listeners with these descriptors."""
    priority.reset_priority()
    applications: dict[socket.socket, web.Application] = {}
    if api is not None:
        applications[socket.socket(fileno=api)] = partial(_answer, run_dir)
    if port is not None:
        applications[socket.socket(fileno=port)] = MetricsPort(partial(_ask, run_dir, os.geteuid())).answer
    web.Server(applications).serve(_IDLE)


def _answer(run_dir: RunDir, request: Request) -> Response:
    assert request.uid is not None
    web.check_reads(request)
    ask = partial(_ask, run_dir, request.uid)
    if request.path == metrics.PATH:
        return _metrics(request, metrics.collect(ask))
    if request.path == openapi.PATH:
        return _document(openapi.description())
    route, arguments = routes.find(request.path, request.query)
    if route.stream:
        return Response(_lines(route.answer(ask, arguments)), web.JSON_LINES)
    headers = {}

    def ask_and_note(query: ControlRequest) -> Any:
        found = ask(query)
        if isinstance(found, dict) and found.get("warnings"):
            headers[documents.WARNINGS] = json.dumps(found["warnings"][:_WARNINGS])
        return found

    return replace(_document(route.answer(ask_and_note, arguments)), headers=headers)


def _document(document: Any) -> Response:
    return Response(f"{indented(document)}\n".encode())


def _lines(batches: Iterator[list[Any]]) -> Iterator[bytes]:
    with suppress(Refused):  # the switch has gone: the stream ends
        for rows in batches:
            yield "".join(f"{json.dumps(row)}\n" for row in rows).encode()


def _ask(run_dir: RunDir, caller: int, query: ControlRequest) -> Any:
    """The result that this user would get at the control socket. Refused."""
    query.on_behalf_of = caller
    try:
        connection = client.connect(run_dir, uid=os.geteuid())
        if connection is None:
            raise SwitchError("the switch is going down")
        with connection:
            return connection.request(query)["result"]
    except client.Refused as error:
        raise Refused(HTTPStatus.UNPROCESSABLE_ENTITY, str(error)) from None
    except SwitchError as error:
        raise Refused(HTTPStatus.SERVICE_UNAVAILABLE, str(error)) from None


def _metrics(request: Request, families: list[metrics.Family]) -> Response:
    media_type = metrics.media_type(request.headers.get("accept", ""))
    return Response(metrics.text(families, media_type).encode(), media_type)


class MetricsPort:
    """The TCP port of `up --metrics`. It does not know who calls, so it tells nothing but the metrics."""

    def __init__(self, ask: routes.Ask) -> None:
        self._ask = ask
        self._lock = threading.Lock()
        self._families: list[metrics.Family] = []
        self._fresh_until = 0.0

    def answer(self, request: Request) -> Response:
        web.check_reads(request)
        if request.path != metrics.PATH:
            raise Refused(HTTPStatus.NOT_FOUND, f"this port has only {metrics.PATH}")
        with self._lock:
            if time.monotonic() >= self._fresh_until:
                try:
                    self._families = metrics.collect(self._ask)
                except Refused:
                    raise Refused(HTTPStatus.SERVICE_UNAVAILABLE, "the switch does not answer: see its log") from None
                self._fresh_until = time.monotonic() + _FRESH
            families = self._families
        return _metrics(request, families)
