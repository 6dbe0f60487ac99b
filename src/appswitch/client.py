"""The switch's API for Python programs (docs/api.md).

    from appswitch.client import Client

    for instance in Client().services():
        print(instance["name"], instance["port"])

The answers are the documents of `-o json`; `documents` has their types.
"""

from __future__ import annotations

import json
import os
import socket
import warnings
from collections.abc import Generator, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException, HTTPResponse
from typing import Any, TypedDict, TypeVar, Unpack, cast
from urllib.parse import quote, urlencode

from appswitch.control import client as control
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.switch.api import documents

__all__ = ["ApiError", "Client", "GapWarning", "documents"]

T = TypeVar("T")
_TRIES = 3


class ApiError(SwitchError):
    """One sentence that says why. `status` is HTTP's, or None when no switch answered."""

    def __init__(self, sentence: str, status: int | None = None) -> None:
        super().__init__(sentence)
        self.status = status


class GapWarning(UserWarning):
    """An answer lacks something: records were lost, or a host did not answer."""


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
    """Finds the switch as the command line does. Threads may share one. Every method can raise ApiError."""

    def __init__(self, run_dir: str | os.PathLike[str] | None = None, *, timeout: float = 30.0) -> None:
        self._option = None if run_dir is None else os.fspath(run_dir)
        self._timeout = timeout

    def status(self) -> documents.Status:
        """How the switch fares."""
        return self._one(documents.Status, "status")

    def programs(self) -> list[documents.Program]:
        """This host's programs."""
        return self._one(list[documents.Program], "programs")

    def services(self, **wanted: Unpack[_ServiceFilter]) -> list[documents.Service]:
        """The instances on all hosts."""
        return self._one(list[documents.Service], "services", **wanted)

    def members(self) -> list[documents.Member]:
        """The hosts of the cluster."""
        return self._one(list[documents.Member], "members")

    def denials(self) -> list[documents.Denial]:
        """What policy refused."""
        return self._one(list[documents.Denial], "denials")

    def connections(self) -> list[documents.Connection]:
        """The ends of open connections on this host."""
        return self._one(list[documents.Connection], "connections")

    def ports(self, port: int) -> list[documents.PortOwner]:
        """The processes that listen at this port."""
        return self._one(list[documents.PortOwner], f"ports/{port:d}")

    def inspect(self, target: str | int) -> documents.Inspection:
        """All about a name, virtual IP, program id, pid or instance."""
        return self._one(documents.Inspection, f"inspect/{quote(str(target), safe='')}")

    def resolve(
        self, target: str, *, client: str | None = None, tag: str | Sequence[str] = (), tags: Sequence[str] = ()
    ) -> documents.Resolution:
        """What a connect to NAME[:PORT] would come to, for this program or for one with these tags.

        `tag` is the API's name for `tags`; both work.
        """
        tags = [one for given in (tag, tags) for one in ([given] if isinstance(given, str) else given)]
        return self._one(documents.Resolution, f"resolve/{quote(target, safe='')}", client=client, tag=tags)

    def keys(self) -> list[documents.Key]:
        """The names of the cluster's keys; for the switch's owner and root."""
        return self._one(list[documents.Key], "keys")

    def policy(self, version: int | str | None = None) -> documents.Policy | None:
        """The policy in force, or this version of it."""
        return self._one(documents.Policy, "policy", version=version)

    def policies(self) -> list[documents.Policy]:
        """The last versions of the policy."""
        return self._one(list[documents.Policy], "policies")

    def traffic(self, *, seconds: int | None = None, all_hosts: bool = False) -> documents.Traffic:
        """Rates, open connections and set-up times of the last seconds."""
        return self._one(documents.Traffic, "traffic", seconds=seconds, all_hosts=all_hosts)

    def flows(self, **wanted: Unpack[_FlowFilter]) -> list[documents.Flow]:
        """The last connects and conversations, the oldest first."""
        return self._one(list[documents.Flow], "flows", **wanted)

    def follow_flows(self, **wanted: Unpack[_FlowFilter]) -> Generator[documents.Flow, None, None]:
        """Those from now on; with `seconds` or `limit`, past ones first."""
        return self._stream(documents.Flow, "flows", **wanted)

    def events(self, **wanted: Unpack[_EventFilter]) -> list[documents.Event]:
        """What came, went or changed, the oldest first."""
        return self._one(list[documents.Event], "events", **wanted)

    def follow_events(self, **wanted: Unpack[_EventFilter]) -> Generator[documents.Event, None, None]:
        """Those from now on; with `seconds` or `limit`, past ones first."""
        return self._stream(documents.Event, "events", **wanted)

    def metrics(self) -> str:
        """The metrics, in Prometheus' text format."""
        return self.get("/metrics").decode()

    def openapi(self) -> dict[str, Any]:
        """The API's description."""
        return dict(json.loads(self.get("/openapi.json")))

    def get(self, path: str, query: Mapping[str, object] | None = None) -> bytes:
        """The body of the answer at any path."""
        with _errors_as_ours(), self._open(path, query or {}) as response:
            return response.read()

    def _one(self, _: type[T], path: str, **query: object) -> T:
        with _errors_as_ours(), self._open(f"/v1/{path}", query) as response:
            for sentence in json.loads(response.getheader(documents.WARNINGS, "[]")):
                warnings.warn(sentence, GapWarning, stacklevel=3)
            return cast(T, json.load(response))

    def _stream(self, _: type[T], path: str, **query: object) -> Generator[T, None, None]:
        """It begins at the call, not at the first `next`."""
        with _errors_as_ours():
            return _lines(self._open(f"/v1/{path}/stream", query, endless=True))

    def _open(self, path: str, query: Mapping[str, object], *, endless: bool = False) -> HTTPResponse:
        target = f"{path}?{urlencode({key: value for key, value in query.items() if value is not None}, doseq=True)}"
        for _ in range(_TRIES - 1):
            try:
                return self._request(target, endless)
            except ConnectionError:
                pass  # the supervisor was replaced just now, and the API with it
        return self._request(target, endless)

    def _request(self, target: str, endless: bool) -> HTTPResponse:
        run_dir = self._find()
        with socket.socket(socket.AF_UNIX) as sock, closing(HTTPConnection("localhost")) as connection:
            sock.settimeout(self._timeout)
            try:
                sock.connect(run_dir.api)
            except (FileNotFoundError, ConnectionRefusedError):
                raise ApiError(f"the switch in {run_dir} has no API yet: run `appswitch up --upgrade`") from None
            connection.sock = sock
            try:
                connection.request("GET", target)
                response = connection.getresponse()
            except BrokenPipeError:  # it may have refused before it read
                response = HTTPResponse(sock)
                response.begin()
            if endless:
                sock.settimeout(None)
        if response.status != HTTPStatus.OK:
            with response:
                raise ApiError(json.load(response)["error"], response.status)
        return response

    def _find(self) -> RunDir:
        """With the command line's checks of whose the switch is."""
        uid = os.geteuid()
        try:
            found = control.find(self._option, os.environ, uid)
        except SwitchError as error:
            raise ApiError(str(error)) from None
        if found is None:
            home = control.run_dir_for(self._option, os.environ, uid)
            raise ApiError(f"no switch is up in {home}: start one with `appswitch up`")
        with found:
            return found.run_dir


def _lines(response: HTTPResponse) -> Generator[Any, None, None]:
    with _errors_as_ours(), response:
        while (line := response.readline()).endswith(b"\n"):
            row = json.loads(line)
            if "warning" in row:
                warnings.warn(row["warning"], GapWarning, stacklevel=2)
            else:
                yield row
    raise ApiError("the stream has ended, because the switch went down or was upgraded: try again")


@contextmanager
def _errors_as_ours() -> Iterator[None]:
    try:
        yield
    except (OSError, HTTPException) as error:
        raise ApiError(f"the switch's API did not answer ({error}): see `appswitch logs`, then try again") from None
