"""Lists and watches objects of the Kubernetes API server for the node agent, through the official client library.

Objects are kept as plain JSON, which is much faster than the library's model classes. READERS has the function that
parses each kind. Each `Update` may carry the time until which the objects are `confirmed` to be current.
"""

import base64
import json
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from http import HTTPStatus
from typing import Any

import urllib3
from kubernetes import client, config

from appswitch.control.errors import SwitchError
from appswitch.features.kubernetes import policy_apis
from appswitch.features.kubernetes.retry import retry_after_seconds
from appswitch.features.kubernetes.state import GROUPS, PODS, POLICIES, READERS, SERVICES, SLICES, Update

#: Watches are short, because only their normal end proves that the connection is alive and no event was missed.
WATCH_SECONDS = 4
#: A watch that the server ends within this many seconds confirms nothing, and is repeated only after the same time.
_MIN_WATCH_SECONDS = 1
#: Seconds between two polls of the API groups.
DISCOVERY_INTERVAL = 30.0
_CONNECT_TIMEOUT, _READ_TIMEOUT = 3.0, 60.0
_PAGE_SIZE = 500


class ApiServerError(Exception):
    """The API server is unreachable or has refused a request.

    `status` is the HTTP status, or 0. `retry_after` is the number of seconds that the server has asked us to wait.
    """

    def __init__(self, reason: str, status: int = 0, retry_after: object = None) -> None:
        super().__init__(reason)
        self.status, self.retry_after = status, retry_after_seconds(retry_after)

    @property
    def is_version_lost(self) -> bool:
        """Whether the resource version is too old for the server, or too new, as after etcd was restored."""
        return self.status == HTTPStatus.GONE or "Too large resource version" in str(self)


class Api:
    """A client that uses `kubeconfig`, or else the pod's service account. Raises SwitchError without credentials."""

    def __init__(self, node: str, kubeconfig: str | None) -> None:
        settings = client.Configuration()
        try:
            if kubeconfig:
                config.load_kube_config(kubeconfig, client_configuration=settings)
            else:
                config.load_incluster_config(client_configuration=settings)
        except Exception as error:  # a malformed file raises many kinds of exception
            raise SwitchError(
                f"there are no credentials for the API server ({error}): run the agent in a pod, or give --kubeconfig"
            ) from None
        settings.retries = False
        shared = client.ApiClient(settings)
        self._core, self._apis = client.CoreV1Api(shared), client.ApisApi(shared)
        self._custom = client.CustomObjectsApi(shared)
        self._list_methods: dict[str, Callable[..., Any]] = {
            PODS: partial(self._core.list_pod_for_all_namespaces, field_selector=f"spec.nodeName={node}"),
            SERVICES: self._core.list_service_for_all_namespaces,
            SLICES: client.DiscoveryV1Api(shared).list_endpoint_slice_for_all_namespaces,
            POLICIES: client.NetworkingV1Api(shared).list_network_policy_for_all_namespaces,
        }
        #: The last resource version that was seen of each kind, and the kinds whose watch can resume from there.
        self._versions: dict[str, str] = {}
        self._resumable: set[str] = set()

    def follow(self, kind: str) -> Iterator[Update]:
        """Yield all objects of this kind, then their changes.

        The iteration ends only by raising ApiServerError. The next one resumes with the changes, if it can.
        """
        return self._poll_groups() if kind == GROUPS else self._list_and_watch(kind)

    def _poll_groups(self) -> Iterator[Update]:
        """Yield the cluster's API groups with their kinds periodically, because they cannot be watched."""
        while True:
            groups = policy_apis.discover(self._get)
            yield Update(GROUPS, groups, complete=True, confirmed=time.monotonic())
            time.sleep(DISCOVERY_INTERVAL)

    def _get(self, path: str, accept: str) -> Any:
        """Return the document at a path below /apis. None means that its own API server is missing, or forbids it."""
        if not path:
            return _call(self._apis.get_api_versions, _headers={"Accept": accept})
        try:
            return _call(self._custom.get_api_resources, group=path.partition("/")[0], version=path.partition("/")[2])
        except ApiServerError as error:
            if error.status not in (HTTPStatus.FORBIDDEN, HTTPStatus.NOT_FOUND, HTTPStatus.SERVICE_UNAVAILABLE):
                raise
            return None

    def _list_and_watch(self, kind: str) -> Iterator[Update]:
        try:
            if kind not in self._resumable:
                objects, self._versions[kind] = self._list(kind)
                self._resumable.add(kind)
                yield Update(kind, objects, complete=True, confirmed=time.monotonic())
            yield from self._changes(kind)
        except ApiServerError as error:
            if error.is_version_lost:
                if kind not in self._resumable:  # the listing failed too, so ask for the newest version
                    self._versions[kind] = ""
                self._resumable.discard(kind)
            raise

    def _changes(self, kind: str) -> Iterator[Update]:
        while True:
            started_at = time.monotonic()
            for action, item in self._watch(kind, self._versions[kind]):
                self._versions[kind] = item["metadata"]["resourceVersion"]
                if action != "BOOKMARK":
                    yield Update(kind, {_key(item): None if action == "DELETED" else READERS[kind](item)})
            # The server sent every change until it ended the watch. We may have read that end late, hence the limit.
            ended_at = min(time.monotonic(), started_at + WATCH_SECONDS)
            if ended_at < started_at + _MIN_WATCH_SECONDS:
                time.sleep(_MIN_WATCH_SECONDS)
            else:
                yield Update(kind, {}, confirmed=ended_at)

    def _list(self, kind: str) -> tuple[dict[str, Any], str]:
        """Return all objects of this kind by NAMESPACE/NAME, and the resource version to watch from."""
        # The server answers from its cache: with any version at first, and later with none older than we have seen.
        # A paged listing would otherwise be of exactly that version, from which a restarted server cannot watch.
        version = self._versions.get(kind, "0")
        position = {"resource_version": version, "resource_version_match": "NotOlderThan"} if version else {}
        objects: dict[str, Any] = {}
        while True:
            page = _call(self._list_methods[kind], limit=_PAGE_SIZE, **position)
            objects.update({_key(item): READERS[kind](item) for item in page["items"] or ()})
            if not (continue_token := page["metadata"].get("continue")):
                return objects, page["metadata"]["resourceVersion"]
            position = {"_continue": continue_token}

    def _watch(self, kind: str, version: str) -> Iterator[tuple[str, Any]]:
        """Yield the type and the object of each event after `version`, until the server ends the watch."""
        options = {"resource_version": version, "allow_watch_bookmarks": True, "timeout_seconds": WATCH_SECONDS}
        with _response(self._list_methods[kind], 2.0 * WATCH_SECONDS, watch=True, **options) as lines:
            for line in lines:
                event = json.loads(line)
                if event["type"] == "ERROR":
                    status = event["object"]
                    retry_after = (status.get("details") or {}).get("retryAfterSeconds")
                    raise ApiServerError(status.get("message", ""), status.get("code", 0), retry_after)
                yield event["type"], event["object"]

    def read_secret(self, secret: str) -> tuple[dict[str, str], str]:
        """Return the texts in the Secret NAMESPACE/NAME by key, and its version. Raises ApiServerError."""
        namespace, _, name = secret.partition("/")
        document = _call(self._core.read_namespaced_secret, name=name, namespace=namespace)
        data = document.get("data") or {}
        texts = {key: base64.b64decode(value or "").decode(errors="replace").strip() for key, value in data.items()}
        return texts, document["metadata"]["resourceVersion"]

    def write_secret(self, secret: str, texts: dict[str, str], version: str) -> None:
        """Store these keys in the Secret. Raises ApiServerError, with status 409 if it has changed since `version`."""
        namespace, _, name = secret.partition("/")
        body = {"metadata": {"resourceVersion": version}, "stringData": texts}
        _call(self._core.patch_namespaced_secret, name=name, namespace=namespace, body=body)


def _key(item: Any) -> str:
    return f"{item['metadata']['namespace']}/{item['metadata']['name']}"


def _call(method: Callable[..., Any], **arguments: Any) -> Any:
    """Call a method of the client library and return the decoded JSON. Raises ApiServerError."""
    with _response(method, _READ_TIMEOUT, **arguments) as response:
        return json.loads(response.read())


@contextmanager
def _response(method: Callable[..., Any], timeout: float, **arguments: Any) -> Iterator[Any]:
    """Call a method of the client library and yield the raw response. Every failure becomes an ApiServerError."""
    try:
        response = method(_preload_content=False, _request_timeout=(_CONNECT_TIMEOUT, timeout), **arguments)
        with response:
            if response.status >= 300:
                body = response.read(300).decode(errors="replace")
                raise ApiServerError(f"{response.status} {body}", response.status, response.headers.get("Retry-After"))
            yield response
    except client.ApiException as error:
        reason, retry_after = (
            f"{error.status} {error.reason}: {error.body!s:.300}",
            (error.headers or {}).get("Retry-After"),
        )
        raise ApiServerError(reason, error.status or 0, retry_after) from None
    except (urllib3.exceptions.HTTPError, OSError, json.JSONDecodeError) as error:
        raise ApiServerError(str(error)) from None
