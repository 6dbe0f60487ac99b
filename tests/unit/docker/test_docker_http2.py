"""HTTP/2 without an upgrade, between a real gRPC client and a gRPC server that stands in for Docker 29's engine."""

import json
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

import grpc
import pytest
from h2.connection import H2Connection
from h2.events import DataReceived, ResponseReceived

from appswitch.features.docker.buildkit import solving
from appswitch.features.docker.images.bases import BaseImages
from appswitch.features.docker.images.catalog import ImageCatalog
from appswitch.features.docker.images.tags import ImageTags
from appswitch.features.docker.proxy import Proxy
from appswitch.features.docker.settings import DockerSettings

MAIN, FIX = "main.0123456789ab", "fix-0123456789ab"
CONTROL = "/moby.buildkit.v1.Control/"
#: A field that the proxy does not know: the number 99, with the text "kept".
UNKNOWN_FIELD = b"\x9a\x06\x04kept"


class EchoingEngine(grpc.GenericRpcHandler):
    """Sends back the messages of any call, and records them. It fails the call Info, and Solve has an empty result."""

    def __init__(self):
        self.paths, self.received, self.ended = [], [], threading.Event()

    def service(self, details):
        self.paths.append(details.method)

        def echo(requests, context):
            context.add_callback(self.ended.set)
            if details.method.endswith("/Info"):
                context.abort(grpc.StatusCode.NOT_FOUND, "nothing here")
            for request in requests:
                self.received.append(request)
                yield b"" if details.method.endswith("/Solve") else request

        return grpc.stream_stream_rpc_method_handler(echo)


@pytest.fixture
def engine(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)  # the path of a socket must be short
    monkeypatch.setattr(
        ImageCatalog, "bases", lambda self: BaseImages(self.tags, {"base:1"})
    )  # the stand-in has no HTTP/1
    server = grpc.server(ThreadPoolExecutor(8), [handler := EchoingEngine()])
    server.add_insecure_port("unix:engine.sock")
    server.start()
    yield handler
    server.stop(None).wait()


@contextmanager
def proxy_of(owner):
    proxy = Proxy(DockerSettings("copy.sock", "engine.sock", owner, "/"), None, (), print)

    def accept():
        with suppress(OSError):
            while True:
                threading.Thread(target=proxy.serve, args=(listener.accept()[0], ""), daemon=True).start()

    with socket.create_server("copy.sock", family=socket.AF_UNIX) as listener, ThreadPoolExecutor(1) as pool:
        pool.submit(accept)
        try:
            with grpc.insecure_channel("unix:copy.sock") as channel:
                yield channel
        finally:
            listener.shutdown(socket.SHUT_RDWR)


def failure(channel, path, request=b""):
    with pytest.raises(grpc.RpcError) as raised:
        channel.unary_unary(path)(request, timeout=30)
    return raised.value


@pytest.mark.parametrize("owner", [MAIN, FIX])
def test_buildkits_calls_pass_with_their_streams_and_errors(engine, owner):
    pieces = [bytes([number]) * 1_000_000 for number in range(8)]
    with proxy_of(owner) as channel:
        calls = [channel.stream_stream(CONTROL + "Session")(iter(pieces), timeout=30) for _ in range(3)]
        assert [list(call) == pieces for call in reversed(calls)] == [True] * 3
        error = failure(channel, CONTROL + "Info")
        assert (error.code(), error.details()) == (grpc.StatusCode.NOT_FOUND, "nothing here")


def test_a_cancelled_call_ends_at_the_engine(engine):
    def requests():
        yield b"first"
        engine.ended.wait(30)

    with proxy_of(FIX) as channel:
        call = channel.stream_stream(CONTROL + "Session")(requests())
        assert next(call) == b"first"
        call.cancel()
        assert engine.ended.wait(20)


def test_a_solve_gets_private_names_and_keeps_its_other_fields(engine):
    request = solving.parse_message("SolveRequest", UNKNOWN_FIELD)
    request.exporters.add(type="moby").attributes.add(key="name", value="web")
    request.frontend_attributes.add(key="build-arg:LARGE", value="x" * 500_000)
    with proxy_of(FIX) as channel:
        channel.unary_unary(CONTROL + "Solve")(request.SerializeToString(), timeout=30)
    [received] = engine.received
    real, tags = solving.parse_message("SolveRequest", received), ImageTags(FIX)
    assert real.exporters[0].attributes[0].value == tags.real("web")
    assert real.source_policy.rules[0].update.identifier == f"docker-image://{tags.real('base:1')}"
    assert UNKNOWN_FIELD in received


@pytest.mark.security
def test_a_solve_on_the_hosts_network_or_a_malformed_one_is_refused(engine):
    request = solving.parse_message("SolveRequest", b"")
    request.entitlements.append("network.host")
    with proxy_of(FIX) as channel:
        assert "on the host's network" in failure(channel, CONTROL + "Solve", request.SerializeToString()).details()
        assert "malformed" in failure(channel, CONTROL + "Solve", b"\xff").details()
        assert channel.unary_unary(CONTROL + "ListWorkers")(b"next", timeout=30) == b"next"
    assert engine.received == [b"next"]


@pytest.mark.security
@pytest.mark.parametrize("owner", [MAIN, FIX])
def test_nothing_else_passes_over_http2(engine, owner):
    with proxy_of(owner) as channel, socket.socket(socket.AF_UNIX) as sock:
        for path in ("/containerd.services.containers.v1.Containers/List", CONTROL + "../../containers/prune"):
            assert "is not BuildKit's" in failure(channel, path).details()
        client = H2Connection()
        client.initiate_connection()
        head = {":method": "POST", ":scheme": "http", ":authority": "docker", ":path": CONTROL + "ListWorkers"}
        client.send_headers(1, list(head.items()), end_stream=True)
        sock.settimeout(30)
        sock.connect("copy.sock")
        sock.sendall(client.data_to_send())
        events = {}
        while DataReceived not in events and (data := sock.recv(65536)):
            events |= {type(event): event for event in client.receive_data(data)}
    assert dict(events[ResponseReceived].headers)[b":status"] == b"505"
    assert "use HTTP/1.1" in json.loads(events[DataReceived].data)["message"]
    assert engine.paths == []


def test_the_client_learns_that_an_older_engine_speaks_no_http2(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    answer = b"HTTP/1.1 400 Bad Request\r\n\r\n"
    proxy = Proxy(DockerSettings("copy.sock", "engine.sock", FIX, "/"), None, (), print)
    client, served = socket.socketpair()
    with ThreadPoolExecutor(1) as pool, socket.create_server("engine.sock", family=socket.AF_UNIX) as listener, client:
        pool.submit(proxy.serve, served, "")
        client.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
        with listener.accept()[0] as far:
            far.sendall(answer)
            assert client.makefile("rb").read() == answer
