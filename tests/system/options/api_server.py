"""A mock of the Kubernetes API server, with as much as the node agent asks for."""

import base64
import json
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qsl, urlsplit

from support.hosts import Host

SECRET = "appswitch/cluster"
_SECRET_PATH = "/api/v1/namespaces/appswitch/secrets/cluster"
_TOKEN = "the-agents-token"
_VERSION = {"resourceVersion": "1"}
#: The API groups. The agent cannot evaluate Cilium's policies.
_GROUPS = {"items": [{"metadata": {"name": "cilium.io"}}]}
_PODS = [
    {"metadata": {"namespace": "shop", "name": name, "uid": name, "labels": {"app": name}}, "spec": {"nodeName": node}}
    for name, node in (("web", "node-1"), ("db", "node-2"))
]


class _Server(ThreadingHTTPServer):
    daemon_threads = False  # so that closing waits for them

    def __init__(self, secret: dict[str, str], available: threading.Event) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.secret, self.available, self.closing = secret, available, threading.Event()


class _Handler(BaseHTTPRequestHandler):
    server: _Server

    def do_GET(self) -> None:
        url = urlsplit(self.path)
        query = dict(parse_qsl(url.query))
        self.server.available.wait()
        if url.path == _SECRET_PATH:
            data = {key: base64.b64encode(text.encode()).decode() for key, text in self.server.secret.items()}
            self._reply({"metadata": _VERSION, "data": data})
        elif url.path.rstrip("/") == "/apis":
            self._reply(_GROUPS)
        elif "watch" in query:
            self.server.closing.wait(int(query["timeoutSeconds"]))
            self._reply({"type": "BOOKMARK", "object": {"metadata": _VERSION}})
        elif url.path == "/api/v1/pods":
            selector = query.get("fieldSelector")
            pods = [pod for pod in _PODS if selector in (None, f"spec.nodeName={pod['spec']['nodeName']}")]
            self._reply({"metadata": _VERSION, "items": pods})
        else:
            self._reply({"metadata": _VERSION, "items": []})

    def do_PATCH(self) -> None:
        patch = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        if self.path == _SECRET_PATH:
            self.server.secret.update(patch["stringData"])
        self._reply({})

    def _reply(self, document: object) -> None:
        is_authorized = self.headers["Authorization"] == f"Bearer {_TOKEN}"
        with suppress(ConnectionError):  # the agent has ended
            self.send_response(HTTPStatus.OK if is_authorized else HTTPStatus.UNAUTHORIZED)
            self.end_headers()
            self.wfile.write(json.dumps(document).encode() + b"\n")


@contextmanager
def serving(host: Host, secret: dict[str, str], available: threading.Event) -> Iterator[Path]:
    """Serve on this host's loopback, and yield a kubeconfig. Requests wait until `available` is set."""
    with host.namespace.call(lambda: _Server(secret, available)) as server:
        settings = {
            "clusters": [{"name": "mock", "cluster": {"server": f"http://127.0.0.1:{server.server_port}"}}],
            "users": [{"name": "agent", "user": {"token": _TOKEN}}],
            "contexts": [{"name": "test", "context": {"cluster": "mock", "user": "agent"}}],
            "current-context": "test",
        }
        (kubeconfig := host.base / "kubeconfig").write_text(json.dumps(settings))
        threading.Thread(target=server.serve_forever).start()
        try:
            yield kubeconfig
        finally:
            available.set()
            server.closing.set()
            server.shutdown()
