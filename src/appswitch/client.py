"""The Python client for the switch's HTTP API (docs/reference/api.md).

    from appswitch.client import Client

    for instance in Client().services():
        print(instance["name"], instance["port"])

The results are the same documents that commands print with `-o json`. `documents` defines their types.
"""

import json
import os
import socket
import warnings
from collections.abc import Generator, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException, HTTPResponse
from typing import Any, TypedDict, Unpack, cast
from urllib.parse import quote, urlencode

from appswitch.control import client as control
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.switch.api import documents

__all__ = ["ApiError", "Client", "GapWarning", "documents"]

_MAX_ATTEMPTS = 3


class ApiError(SwitchError):
    """A request failed. The attribute `status` is the HTTP status, or None if no switch answered."""

    def __init__(self, sentence: str, status: int | None = None) -> None:
        super().__init__(sentence)
        self.status = status


class GapWarning(UserWarning):
    """A result is incomplete, because records were lost or a host did not answer."""


class _Filter(TypedDict, total=False):
    seconds: int
    limit: int
    all_hosts: bool


class _FlowFilter(_Filter, total=False):
    client: str
    service: str
    verdict: str | Sequence[str]


class _EventFilter(_Filter, total=False):
    name: str
    kind: str | Sequence[str]


class _ServiceFilter(TypedDict, total=False):
    name: str
    port: int
    host: str
    state: str
    tag: str | Sequence[str]


class Client:
    """A client for the switch's read-only HTTP API.

    Without `run_dir`, the client finds the switch as the commands do. `timeout` is the number of seconds that it waits
    for an answer. The client is thread-safe, and every method raises `ApiError` if its request fails.
    """

    def __init__(self, run_dir: str | os.PathLike[str] | None = None, *, timeout: float = 30.0) -> None:
        self._run_dir = None if run_dir is None else os.fspath(run_dir)
        self._timeout = timeout

    def status(self) -> documents.Status:
        """Return the switch's status."""
        return self._get_document(documents.Status, "status")

    def programs(self) -> list[documents.Program]:
        """Return the programs on this host."""
        return self._get_document(list[documents.Program], "programs")

    def services(self, **filters: Unpack[_ServiceFilter]) -> list[documents.Service]:
        """Return the service instances on all hosts.

        Each keyword keeps only the instances that have this value, such as `name="web"` or `tag="tier=db"`.
        """
        return self._get_document(list[documents.Service], "services", **filters)

    def members(self) -> list[documents.Member]:
        """Return the hosts of the cluster."""
        return self._get_document(list[documents.Member], "members")

    def denials(self) -> list[documents.Denial]:
        """Return the connections that policy has denied."""
        return self._get_document(list[documents.Denial], "denials")

    def connections(self) -> list[documents.Connection]:
        """Return this host's ends of all open connections."""
        return self._get_document(list[documents.Connection], "connections")

    def ports(self, port: int) -> list[documents.PortOwner]:
        """Return the processes that listen on this port."""
        return self._get_document(list[documents.PortOwner], f"ports/{port:d}")

    def inspect(self, target: str | int) -> documents.Inspection:
        """Return the details of a target, which is a name, a virtual IP, a program ID, a pid or an instance."""
        return self._get_document(documents.Inspection, f"inspect/{quote(str(target), safe='')}")

    def resolve(
        self, target: str, *, client: str | None = None, tag: str | Sequence[str] = (), tags: Sequence[str] = ()
    ) -> documents.Resolution:
        """Return what would happen to a connection to `target`, which is `NAME` or `NAME:PORT`, without connecting.

        The answer is for the running program `client`, or for a program with the given `tags`. `tag` is the HTTP API's
        name for `tags`, and works too.
        """
        tags = [one for given in (tag, tags) for one in ([given] if isinstance(given, str) else given)]
        return self._get_document(documents.Resolution, f"resolve/{quote(target, safe='')}", client=client, tag=tags)

    def keys(self) -> list[documents.Key]:
        """Return the names of the cluster's keys. Only the switch's owner and root may call this."""
        return self._get_document(list[documents.Key], "keys")

    def policy(self, version: int | str | None = None) -> documents.Policy | None:
        """Return the policy in force, or the given version of it."""
        return self._get_document(documents.Policy, "policy", version=version)

    def policies(self) -> list[documents.Policy]:
        """Return the most recent versions of the policy."""
        return self._get_document(list[documents.Policy], "policies")

    def traffic(self, *, seconds: int | None = None, all_hosts: bool = False) -> documents.Traffic:
        """Return the rates, open connections and setup times of the last `seconds`."""
        return self._get_document(documents.Traffic, "traffic", seconds=seconds, all_hosts=all_hosts)

    def flows(self, **filters: Unpack[_FlowFilter]) -> list[documents.Flow]:
        """Return the most recent TCP connects and UDP conversations, oldest first.

        `seconds` limits their age and `limit` their number. `all_hosts` adds those of the cluster's other hosts.
        `client`, `service` and `verdict` select flows as `--from`, `--to` and `--verdict` of `appswitch flows` do.
        """
        return self._get_document(list[documents.Flow], "flows", **filters)

    def follow_flows(self, **filters: Unpack[_FlowFilter]) -> Generator[documents.Flow]:
        """Yield new flows as they occur, with the filters of `flows`.

        With `seconds` or `limit`, past flows come first. The generator raises `ApiError` when the switch stops or is
        upgraded.
        """
        return self._stream(documents.Flow, "flows", **filters)

    def events(self, **filters: Unpack[_EventFilter]) -> list[documents.Event]:
        """Return the most recent events, oldest first. An event says that something appeared, changed or went away.

        `seconds` limits their age and `limit` their number. `all_hosts=False` leaves out those of the cluster's other
        hosts. `name` and `kind` select events as the options of `appswitch events` do.
        """
        return self._get_document(list[documents.Event], "events", **filters)

    def follow_events(self, **filters: Unpack[_EventFilter]) -> Generator[documents.Event]:
        """Yield new events as they occur, with the filters of `events`.

        With `seconds` or `limit`, past events come first. The generator raises `ApiError` when the switch stops or is
        upgraded.
        """
        return self._stream(documents.Event, "events", **filters)

    def metrics(self) -> str:
        """Return the metrics in Prometheus' text format."""
        return self.get("/metrics").decode()

    def openapi(self) -> dict[str, Any]:
        """Return the API's OpenAPI description."""
        return dict(json.loads(self.get("/openapi.json")))

    def get(self, path: str, query: Mapping[str, object] | None = None) -> bytes:
        """Send a GET request to any path, and return the response's body."""
        with _as_api_errors(), self._open(path, query or {}) as response:
            return response.read()

    def _get_document[T](self, _: type[T], path: str, **query: object) -> T:
        """Fetch one JSON document of the given type, and issue a GapWarning for each warning in the response."""
        with _as_api_errors(), self._open(f"/v1/{path}", query) as response:
            for message in json.loads(response.getheader(documents.WARNINGS, "[]")):
                warnings.warn(message, GapWarning, stacklevel=3)
            return cast(T, json.load(response))

    def _stream[T](self, _: type[T], path: str, **query: object) -> Generator[T]:
        """Open a stream of documents. The request is sent now, not at the first `next`."""
        with _as_api_errors():
            return _read_stream(self._open(f"/v1/{path}/stream", query, streaming=True))

    def _open(self, path: str, query: Mapping[str, object], *, streaming: bool = False) -> HTTPResponse:
        target = f"{path}?{urlencode({key: value for key, value in query.items() if value is not None}, doseq=True)}"
        for _ in range(_MAX_ATTEMPTS - 1):
            try:
                return self._request(target, streaming)
            except ConnectionError:
                pass  # the supervisor has just been replaced, and the API process with it
        return self._request(target, streaming)

    def _request(self, target: str, streaming: bool) -> HTTPResponse:
        run_dir = self._find_run_dir()
        with socket.socket(socket.AF_UNIX) as sock, closing(HTTPConnection("localhost")) as connection:
            sock.settimeout(self._timeout)
            try:
                sock.connect(run_dir.api)
            except FileNotFoundError, ConnectionRefusedError:
                raise ApiError(f"the switch in {run_dir} has no API yet: run `appswitch up --upgrade`") from None
            connection.sock = sock
            try:
                connection.request("GET", target)
                response = connection.getresponse()
            except BrokenPipeError:  # the server may have refused the request before reading it
                response = HTTPResponse(sock)
                response.begin()
            if streaming:
                sock.settimeout(None)
        if response.status != HTTPStatus.OK:
            with response:
                raise ApiError(json.load(response)["error"], response.status)
        return response

    def _find_run_dir(self) -> RunDir:
        """Return the switch's run directory, with the same ownership checks as the command line."""
        uid = os.geteuid()
        try:
            connection = control.find(self._run_dir, os.environ, uid)
        except SwitchError as error:
            raise ApiError(str(error)) from None
        if connection is None:
            run_dir = control.run_dir_for(self._run_dir, os.environ, uid)
            raise ApiError(f"no switch is up in {run_dir}: start one with `appswitch up`")
        with connection:
            return connection.run_dir


def _read_stream(response: HTTPResponse) -> Generator[Any]:
    """Yield the JSON documents of a stream, one per line. Raises ApiError when the stream ends."""
    with _as_api_errors(), response:
        while (line := response.readline()).endswith(b"\n"):
            row = json.loads(line)
            if "warning" in row:
                warnings.warn(row["warning"], GapWarning, stacklevel=2)
            else:
                yield row
    raise ApiError("the stream has ended, because the switch went down or was upgraded: try again")


@contextmanager
def _as_api_errors() -> Iterator[None]:
    try:
        yield
    except (OSError, HTTPException) as error:
        raise ApiError(f"the switch's API did not answer ({error}): see `appswitch logs`, then try again") from None
