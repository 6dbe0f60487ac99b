"""The agent's client library against a scripted API server. These checks need no kubelet."""

import json
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from urllib.parse import parse_qsl, urlsplit

import pytest

from appswitch.features.kubernetes.api import Api, ApiServerError
from appswitch.features.kubernetes.state import POLICIES


def listing(version: str, **more: str) -> tuple[int, dict]:
    return 200, {"metadata": {"resourceVersion": version, **more}, "items": []}


def event(kind: str, **item: object) -> tuple[int, dict]:
    return 200, {"type": kind, "object": item}


#: Each request as its verb and its version or page, and the answer to it.
SCRIPT = [
    ("list >=0", listing("7", **{"continue": "page"})),
    ("list page", listing("7")),
    ("watch 7", event("BOOKMARK", metadata={"resourceVersion": "9"})),
    ("watch 9", (429, {})),
    ("watch 9", event("ERROR", code=429, details={"retryAfterSeconds": 3})),
    ("watch 9", (500, {})),
    ("watch 9", event("ERROR", code=410)),
    ("list >=9", (504, {"message": "Timeout: Too large resource version: 9, current: 2"})),
    ("list ", listing("2")),
    ("watch 2", (403, {})),
]


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        query, seen = dict(parse_qsl(urlsplit(self.path).query)), self.server.seen
        _, (status, body) = SCRIPT[len(seen)]
        match = ">=" if query.get("resourceVersionMatch") == "NotOlderThan" else ""
        position = match + query.get("resourceVersion", "") + query.get("continue", "")
        seen.append(f"{'watch' if 'watch' in query else 'list'} {position}")
        self.send_response(status)
        if status == 429:
            self.send_header("Retry-After", "8")
        self.end_headers()
        self.wfile.write(json.dumps(body).encode() + b"\n")


@pytest.fixture
def server() -> Iterator[HTTPServer]:
    with HTTPServer(("127.0.0.1", 0), Handler) as made:
        made.seen = []
        threading.Thread(target=made.serve_forever).start()
        yield made
        made.shutdown()


def test_a_watch_is_resumed_until_its_version_is_lost(server: HTTPServer, tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    config = {
        "clusters": [{"name": "c", "cluster": {"server": f"http://127.0.0.1:{server.server_port}"}}],
        "contexts": [{"name": "c", "context": {"cluster": "c"}}],
        "current-context": "c",
    }
    (tmp_path / "config").write_text(json.dumps(config))
    api, waits = Api("n1", str(tmp_path / "config")), []
    for _ in range(6):
        with pytest.raises(ApiServerError) as failure:
            list(api.follow(POLICIES))
        waits.append(failure.value.retry_after)
    assert server.seen == [request for request, _ in SCRIPT]
    assert waits == [8, 3, 0, 0, 0, 0]
