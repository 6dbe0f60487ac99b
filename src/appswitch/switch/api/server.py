"""The API process: answers HTTP requests by querying the switch's control socket.

It serves the whole API on a Unix socket, and only the metrics on an optional TCP port. The supervisor starts it for the
first client, and it exits when it has been idle for a while.
"""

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
from appswitch.control.channel import codec, ping
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.control.requests import ControlRequest
from appswitch.linux.process import priority
from appswitch.switch.api import documents, metrics, openapi, routes, web
from appswitch.switch.api.web import HttpRefusal, HttpRequest, Response

#: Seconds without a client until the process exits. This is longer than the usual interval between scrapes.
_IDLE_TIMEOUT = 150.0
#: Seconds for which the TCP port caches the metrics. Anyone may reach it, and each collection forks processes.
_METRICS_CACHE_SECONDS = 1.0
#: The maximum number of messages in the warnings header.
_MAX_WARNINGS = 10


def run(run_dir: RunDir, api_fd: int | None, metrics_fd: int | None, channel: socket.socket) -> None:
    """Serve the API socket and the metrics port, given as listening descriptors, until the process is idle.

    The supervisor's pings arrive on `channel`.
    """
    priority.reset_priority()
    applications: dict[socket.socket, web.Application] = {}
    if api_fd is not None:
        applications[socket.socket(fileno=api_fd)] = partial(_handle_api_request, run_dir)
    if metrics_fd is not None:
        applications[socket.socket(fileno=metrics_fd)] = MetricsPort(partial(_ask, run_dir, os.geteuid())).answer
    web.HttpServer(applications).serve(_IDLE_TIMEOUT, {channel.fileno(): partial(_answer_ping, channel)})


def _answer_ping(channel: socket.socket) -> None:
    with suppress(OSError, EOFError):  # the supervisor has died, which also ends this process
        codec.receive(channel)
        codec.send(channel, ping.answer())


def _handle_api_request(run_dir: RunDir, request: HttpRequest) -> Response:
    """Answer one request on the Unix socket, with the permissions of the calling user."""
    assert request.uid is not None
    web.require_read_method(request)
    ask = partial(_ask, run_dir, request.uid)
    if request.path == metrics.PATH:
        return _metrics_response(request, metrics.collect(ask))
    if request.path == openapi.PATH:
        return _json_response(openapi.description())
    route, arguments = routes.find(request.path, request.query)
    if route.stream:
        return Response(_json_lines(route.handler(ask, arguments)), web.JSON_LINES)
    headers = {}

    def ask_and_copy_warnings(query: ControlRequest) -> Any:
        result = ask(query)
        if isinstance(result, dict) and result.get("warnings"):
            headers[documents.WARNINGS] = json.dumps(result["warnings"][:_MAX_WARNINGS])
        return result

    return replace(_json_response(route.handler(ask_and_copy_warnings, arguments)), headers=headers)


def _json_response(document: Any) -> Response:
    return Response(f"{json.dumps(document, indent=2)}\n".encode())


def _json_lines(batches: Iterator[list[Any]]) -> Iterator[bytes]:
    with suppress(HttpRefusal):  # the switch has stopped, so the stream ends
        for rows in batches:
            yield "".join(f"{json.dumps(row)}\n" for row in rows).encode()


def _ask(run_dir: RunDir, caller: int, query: ControlRequest) -> Any:
    """Send `query` to the control socket on behalf of the user `caller`. Raises HttpRefusal if it fails."""
    query.on_behalf_of = caller
    try:
        if (connection := client.connect(run_dir, uid=os.geteuid())) is None:
            raise SwitchError("the switch is going down")
        with connection:
            return connection.request(query)["result"]
    except client.Refused as error:
        raise HttpRefusal(HTTPStatus.UNPROCESSABLE_ENTITY, str(error)) from None
    except SwitchError as error:
        raise HttpRefusal(HTTPStatus.SERVICE_UNAVAILABLE, str(error)) from None


def _metrics_response(request: HttpRequest, families: list[metrics.Family]) -> Response:
    media_type = metrics.media_type(request.headers.get("accept", ""))
    return Response(metrics.render(families, media_type).encode(), media_type)


class MetricsPort:
    """Handles the TCP port of `up --metrics`. Its callers are not authenticated, so it serves only the metrics."""

    def __init__(self, ask: routes.Ask) -> None:
        self._ask = ask
        self._lock = threading.Lock()
        self._families: list[metrics.Family] = []
        self._fresh_until = 0.0

    def answer(self, request: HttpRequest) -> Response:
        web.require_read_method(request)
        if request.path != metrics.PATH:
            raise HttpRefusal(HTTPStatus.NOT_FOUND, f"this port has only {metrics.PATH}")
        with self._lock:
            if time.monotonic() >= self._fresh_until:
                try:
                    self._families = metrics.collect(self._ask)
                except HttpRefusal:
                    raise HttpRefusal(
                        HTTPStatus.SERVICE_UNAVAILABLE, "the switch does not answer: see its log"
                    ) from None
                self._fresh_until = time.monotonic() + _METRICS_CACHE_SECONDS
            families = self._families
        return _metrics_response(request, families)
