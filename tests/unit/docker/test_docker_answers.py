"""The proxy's answers, with an engine that is a function. It stands in for Docker 29 and Podman, and for failures."""

import http.client
import inspect
import json
import re
import socket
import threading
from contextlib import nullcontext, suppress
from http.server import BaseHTTPRequestHandler
from socketserver import ThreadingUnixStreamServer
from types import SimpleNamespace

import pytest

from appswitch.features.docker import creation, endpoints, exchange, filters, names, shapes
from appswitch.features.docker.creation import Creation
from appswitch.features.docker.endpoints import ApiCall, ProxyAction
from appswitch.features.docker.engine import DockerEngine
from appswitch.features.docker.events import EventSelection
from appswitch.features.docker.names import CONTAINERS, NETWORKS, OWNER_LABEL, PROJECT_LABEL, VOLUMES, Names
from appswitch.features.docker.new_volumes import CreationTurns, NewVolumes
from appswitch.features.docker.proxy import Proxy
from appswitch.features.docker.settings import DockerError, DockerSettings

FIX, MAIN = Names(names.separate_owner("fix", "0123456789ab")), Names(names.main_owner("0" * 12))
MISSING = 404, {"message": "page not found"}
DEADLINE = 30
TRACKER = SimpleNamespace(release_networks=lambda: None)


class Copy:
    """A proxy, and an engine whose `answer` returns a status and a document, or the lines of a stream as a tuple."""

    def __init__(self, path):
        self.path = path
        self.answer = lambda call: MISSING
        self.calls, self.failures = [], []
        self.settings = DockerSettings("/s/a.copy.sock", path, MAIN.owner, "/w")

    def become(self, **fields):
        self.settings = self.settings._replace(**fields)

    def connect(self):
        """Return a client's socket, and the thread that serves it."""
        near, far = socket.socketpair()
        near.settimeout(DEADLINE)

        def serve():
            try:
                Proxy(self.settings, TRACKER, (), lambda part, text: None).serve(far, "")
            except Exception as error:
                self.failures.append(error)

        thread = threading.Thread(target=serve, daemon=True)
        thread.start()
        return near, thread

    def request(self, method, target, body=None):
        """Return the status and the documents of a reply."""
        sock, thread = self.connect()
        with sock:
            reply = ask(sock, method, target, body and json.dumps(body))
        thread.join(DEADLINE)
        return reply


def ask(sock, method, target, body=None):
    client = http.client.HTTPConnection("docker")
    client.sock, client.auto_open = sock, False
    client.request(method, target, body)
    with client.getresponse() as reply:
        assert not reply.will_close
        return reply.status, *map(json.loads, reply.read().splitlines())


def send_forever(sock):
    while True:
        sock.sendall(b"y\n" * 10_000)


@pytest.fixture
def copy(tmp_path):
    made = Copy(str(tmp_path / "engine"))

    class Engine(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def answer(self):
            made.calls.append(call := ApiCall.parse(self.command, self.path))
            if "Upgrade" in self.headers:
                self.wfile.write(b"HTTP/1.1 101 UPGRADED\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\noutput")
                self.close_connection = True
                return
            self.rfile.read(int(self.headers.get("Content-Length", 0)))
            status, content = made.answer(call)
            is_stream = isinstance(content, tuple)
            body = "".join(json.dumps(each) + "\n" for each in (content if is_stream else [content])).encode()
            self.send_response_only(status)
            self.send_header("Content-Type", "application/jsonl" if is_stream else "application/json")
            self.send_header("Content-Length", str(len(body)))
            self.send_header("Connection", "close")
            self.end_headers()
            self.wfile.write(body)

        do_GET = do_POST = do_DELETE = answer

    with ThreadingUnixStreamServer(made.path, Engine) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield made
        server.shutdown()


@pytest.mark.parametrize(
    "head",
    [
        b"POST /exec/1/start HTTP/1.1\r\nHost: d\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n",
        b"POST /exec/1/resize HTTP/1.1\r\nHost: d\r\nConnection: close\r\n\r\n",
        b"DELETE /volumes HTTP/1.1\r\nHost: d\r\nConnection: close\r\nContent-Length: 9000000\r\n\r\n",
    ],
    ids=["a stream", "the engine's error", "a refusal"],
)
def test_a_reply_ends_without_a_reset_although_input_is_left_unread(copy, head, monkeypatch):
    monkeypatch.setattr(exchange, "_LINGER", 0.2)
    sock, thread = copy.connect()
    with sock:
        sock.sendall(head)
        with pytest.raises(BrokenPipeError):
            send_forever(sock)
        thread.join(DEADLINE)
        assert b"".join(iter(lambda: sock.recv(1000), b"")).endswith((b"output", b"}\n"))


def test_a_client_may_write_its_whole_request_before_it_reads_the_refusal(copy):
    sock, _ = copy.connect()
    with sock:
        sock.sendall(b"DELETE /volumes HTTP/1.0\r\nContent-Length: 2000000\r\n\r\n" + bytes(2_000_000))
        assert sock.recv(1000).startswith(b"HTTP/1.1 501")


def test_one_connection_serves_every_kind_of_reply(copy):
    replies = {"info": {"ID": "1"}, "events": ({"Type": "daemon"},), "networks": []}
    copy.answer = lambda call: (200, replies[call.kind]) if call.kind in replies else MISSING
    sock, _ = copy.connect()
    with sock:
        for _ in range(2):
            assert ask(sock, "POST", "/info", "x" * 300_000) == (200, {"ID": "1"})
            assert ask(sock, "GET", "/events") == (200, {"Type": "daemon"})
            assert ask(sock, "GET", "/networks") == (200, [])
            assert ask(sock, "GET", "/nothing") == MISSING
            assert ask(sock, "DELETE", "/volumes", "unread")[0] == 501


@pytest.mark.security
def test_a_request_behind_a_relayed_one_is_checked_too(copy):
    copy.become(owner=FIX.owner)
    copy.answer = lambda call: (200, {}) if call.kind == "info" else MISSING
    sock, _ = copy.connect()
    with sock:
        last = b"DELETE /volumes/data HTTP/1.1\r\nHost: d\r\nConnection: close\r\n\r\n"
        sock.sendall(b"GET /info HTTP/1.1\r\nHost: d\r\n\r\n" + last)
        assert b"".join(iter(lambda: sock.recv(1000), b"")).count(b"HTTP/1.1 ") == 2
    assert [call.target for call in copy.calls if call.method == "DELETE"] == [f"/volumes/{FIX.real('data')}"]


@pytest.mark.parametrize(
    ("request_line", "action", "reference"),
    [
        ("GET /containers/library/redis/json", ProxyAction.INSPECT, "library/redis"),
        ("DELETE /containers/web%2Fdb", ProxyAction.PASS, "web/db"),
        ("DELETE /containers/db/checkpoints/first", ProxyAction.PASS, "db"),
        ("POST /networks/a/b/connect", ProxyAction.CONNECT, "a/b"),
        ("POST /containers/db/clone", ProxyAction.UNKNOWN, "db"),
    ],
)
def test_a_route_is_matched_as_the_engine_does_it(request_line, action, reference):
    assert endpoints.find(ApiCall.parse(*request_line.split())) == (action, reference)


@pytest.mark.security
def test_the_main_copy_passes_an_unknown_call_only_for_an_object_that_it_may_use(copy):
    volumes = {"own": {"Name": "own"}, "kept": {"Name": "kept", "Labels": {PROJECT_LABEL: "fix"}}}
    copy.become(kept_by_others=[f"{PROJECT_LABEL}=fix"])
    copy.answer = lambda call: (200, volumes[call.pieces[1]]) if call.pieces[1] in volumes else MISSING
    assert copy.request("POST", "/volumes/own/clone")[0] == 200
    assert copy.request("POST", "/volumes/kept/clone") == MISSING
    assert copy.request("DELETE", "/volumes/kept") == MISSING
    assert copy.request("POST", "/volumes/wipe") == MISSING
    assert "/volumes/wipe" not in [call.target for call in copy.calls if call.method == "POST"]


@pytest.mark.security
def test_podmans_api_is_refused_only_if_the_engine_has_it(copy):
    assert copy.request("POST", "/v4.0.0/libpod/volumes/prune") == MISSING
    copy.answer = lambda call: (200, {})
    copy.calls.clear()
    assert copy.request("POST", "/v4.0.0/libpod/volumes/prune")[0] == 501
    assert [call.method for call in copy.calls] == ["GET"]


def streamed_prunes(*passes):
    replies = iter(passes)
    return lambda call: (200, next(replies)) if call.get("stream") == "true" else MISSING


def test_a_streamed_prune_has_the_clients_names_and_one_report(copy):
    copy.become(owner=FIX.owner, kept=[f"{PROJECT_LABEL}=fix"])
    copy.answer = streamed_prunes(
        *(
            ({"status": "deleted", "id": name}, {"aux": {"VolumesDeleted": [name], "SpaceReclaimed": 2}})
            for name in (FIX.real("data"), "fix_old")
        )
    )
    assert copy.request("POST", "/v1.56/volumes/prune?stream=true") == (
        200,
        {"status": "deleted", "id": "data"},
        {"status": "deleted", "id": "fix_old"},
        {"aux": {"VolumesDeleted": ["data", "fix_old"], "SpaceReclaimed": 4}},
    )


def test_a_streamed_prune_fails_with_a_status_until_it_has_begun(copy):
    progress, error = {"status": "deleted", "id": "1"}, {"errorDetail": {"message": "it broke"}}
    copy.answer = streamed_prunes((progress, error))
    assert copy.request("POST", "/v1.56/containers/prune?stream=true") == (200, progress, error)
    copy.answer = lambda call: (409, {"message": "busy"})
    assert copy.request("POST", "/v1.56/containers/prune?stream=true") == (409, {"message": "busy"})


def test_a_prune_of_single_objects_is_streamed_too(copy):
    networks = [{"Id": "1", "Name": "old"}, {"Id": "2", "Name": "kept", "Labels": {"keep": ""}}]
    answers = {"POST": ({"aux": {"NetworksDeleted": None}},), "GET": networks, "DELETE": {}}
    copy.answer = lambda call: (200, answers[call.method])
    target = ApiCall("POST", "v1.56", (NETWORKS, "prune"), (("stream", "true"), ("filters", '{"label!":["keep"]}')))
    expected = 200, {"status": "deleted", "id": "old"}, {"aux": {"NetworksDeleted": ["old"]}}
    assert copy.request("POST", target.target) == expected


@pytest.mark.security
@pytest.mark.parametrize(
    ("kind", "given", "row", "is_removed"),
    [
        (VOLUMES, {}, {}, False),
        (VOLUMES, {}, {"Labels": {"com.docker.volume.anonymous": ""}}, True),
        (VOLUMES, {"all": ["false"]}, {}, False),
        (VOLUMES, {"all": ["true"]}, {}, True),
        (VOLUMES, {"all": ["true"]}, {"Options": {"type": "nfs"}}, False),
        (NETWORKS, {}, {"Ingress": True}, False),
        (NETWORKS, {}, {"ConfigOnly": True}, False),
        (NETWORKS, {"until": ["1970-01-02Z"]}, {"Created": "1970-01-01T23:59:59.123456789Z"}, True),
        (NETWORKS, {"until": ["1970-01-02T01:00+02:00"]}, {"Created": "1970-01-01T23:59:59Z"}, False),
        (CONTAINERS, {"until": ["1h1.5m"]}, {"Created": 100_000 - 3691}, True),
        (CONTAINERS, {"until": ["1h1.5m"]}, {"Created": 100_000 - 3690}, False),
        (CONTAINERS, {"until": ["500ms"]}, {"Created": 100_000 - 2}, True),
        (CONTAINERS, {"until": ["50.5"]}, {"Created": 51}, False),
        (CONTAINERS, {"label": ["a=1"]}, {"Labels": {"a": "2"}}, False),
        (CONTAINERS, {"label!": ["a", "b="]}, {"Labels": {"a": "1"}}, True),
        (CONTAINERS, {"label!": ["a", "b="]}, {"Labels": {"a": "1", "b": ""}}, False),
    ],
)
def test_single_objects_are_pruned_by_the_engines_rules(kind, given, row, is_removed):
    assert filters.prune_selection(given, kind, 100_000, takes_named_volumes=False)(row) is is_removed


@pytest.mark.security
def test_single_objects_are_not_pruned_by_an_unknown_filter():
    with pytest.raises(DockerError, match="the filter size"):
        filters.prune_selection({"size": ["1"]}, VOLUMES, 0, takes_named_volumes=True)


@pytest.mark.security
def test_the_main_copy_neither_prunes_nor_takes_a_volume_that_a_worktree_has_kept(copy):
    kept = {"Name": "fix_data", "Labels": {PROJECT_LABEL: "fix"}}
    answers = {(VOLUMES,): {"Volumes": [kept, {"Name": "old"}]}, (VOLUMES, "fix_data"): kept}
    copy.become(kept_by_others=[f"{PROJECT_LABEL}=fix"])
    copy.answer = lambda call: (200, answers.get(call.pieces, {}))
    assert copy.request("POST", "/v1.41/volumes/prune") == (200, {"VolumesDeleted": ["old"], "SpaceReclaimed": 0})
    assert copy.request("POST", "/volumes/create", {"Name": "fix_data"})[0] == 409


@pytest.mark.security
def test_a_failed_creation_removes_its_volumes_unless_another_may_use_them(copy):
    copy.answer = lambda call: (201, {"Name": "data", "Driver": "local"})
    engine, turns = DockerEngine(copy.path), CreationTurns()

    def removals(meanwhile):
        copy.calls.clear()
        with suppress(DockerError), NewVolumes(engine, turns) as volumes:
            volumes.add([{"Name": "data"}])
            with meanwhile:
                pass
            raise DockerError("the name is in use")
        return [call.target for call in copy.calls if call.method == "DELETE"]

    assert removals(NewVolumes(engine, turns)) == []
    assert removals(nullcontext()) == ["/volumes/data"]


@pytest.mark.security
def test_events_without_a_prefixed_name_go_to_the_objects_copy(copy):
    copy.answer = lambda call: (200, {"Labels": {OWNER_LABEL: FIX.owner}})
    for event in (
        {"Type": "volume", "Actor": {"ID": "a" * 64}},
        {"Type": "network", "Actor": {"Attributes": {"name": "bridge", "container": "1"}}},
    ):
        assert [EventSelection(DockerEngine(copy.path), each).show(event) for each in (FIX, MAIN)] == [event, None]


def test_a_field_of_the_wrong_type_is_named_and_our_own_mistake_is_ours(copy, monkeypatch):
    status, error = copy.request("POST", "/containers/create", {"hostconfig": {"Binds": ["a:/a", 3]}})
    assert (status, "hostconfig.Binds[1] has the wrong type" in error["message"]) == (400, True)

    monkeypatch.setattr(Creation, "volume", lambda self, body: {}["mistake"])
    status, error = copy.request("POST", "/volumes/create", {"Labels": {OWNER_LABEL: ""}})
    assert (status, "failed unexpectedly" in error["message"]) == (500, True)
    assert list(map(type, copy.failures)) == [KeyError]


def test_each_field_that_is_rewritten_has_a_shape():
    read = re.findall(r'(?:field|_table)\([^"\n]*"(\w+)"\)', inspect.getsource(creation))
    known = repr([shapes.CREATIONS, shapes.CONNECTION])
    assert len(read) > 30
    assert [key for key in read if repr(key) not in known] == []


def spoiled(shape, wrong):
    """Yield bodies that each have one wrong value, at each place of a shape."""
    yield wrong
    if isinstance(shape, shapes.ListOf):
        yield from ([each] for each in spoiled(shape.items, wrong))
    elif isinstance(shape, shapes.MapOf):
        yield from ({"device": each} for each in spoiled(shape.values, wrong))
    elif isinstance(shape, dict):
        yield from ({key: each} for key in shape for each in spoiled(shape[key], wrong))


@pytest.mark.parametrize("kind", shapes.CREATIONS)
def test_no_value_of_a_field_makes_the_proxy_fail(copy, kind):
    copy.become(owner=FIX.owner)
    sock, _ = copy.connect()
    with sock:
        for body in (each for wrong in (None, 3) for each in spoiled(shapes.CREATIONS[kind], wrong)):
            assert ask(sock, "POST", f"/{kind}/create", json.dumps(body))[0] in (400, 404), body
