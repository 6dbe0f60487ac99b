"""Relays gRPC calls from a client's HTTP/2 connection to one of the engine, and changes or refuses some."""

import json
import select
import socket
import struct
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import NamedTuple
from urllib.parse import quote

from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.errors import ErrorCodes
from h2.exceptions import H2Error, StreamClosedError, TooManyStreamsError
from h2.settings import SettingCodes, Settings

from appswitch.features.docker.engine import BUFFER_SIZE
from appswitch.features.docker.settings import DockerError

_Change = Callable[[bytes], bytes]
_Fields = list[tuple[bytes, bytes]]
#: The head of a gRPC message: whether it is compressed, and its length.
_HEAD = struct.Struct(">?I")
#: The engine's limit for a message. Trailers get it too, because those of a failed build contain its definition.
_MAX_SIZE = 16 << 20
#: The window of a whole connection. It is so large that a call whose receiver waits does not hold up the others.
_CONNECTION_WINDOW = 1 << 30
_GRPC_TYPE = b"application/grpc"
_FAILED_PRECONDITION, _UNIMPLEMENTED = b"9", b"12"


class CallChanges(NamedTuple):
    """The functions that change each message of a call, in either direction. They may raise DockerError."""

    request: _Change | None = None
    response: _Change | None = None


class _Peer:
    """One of the two connections. `flows` has what arrives on each of its streams."""

    def __init__(self, sock: socket.socket, *, is_engine: bool, max_calls: int) -> None:
        self.sock = sock
        self.flows: dict[int, _Flow] = {}
        self.h2 = H2Connection(H2Configuration(client_side=is_engine, normalize_outbound_headers=False))
        limits = {SettingCodes.MAX_CONCURRENT_STREAMS: max_calls, SettingCodes.MAX_HEADER_LIST_SIZE: _MAX_SIZE}
        self.h2.local_settings = Settings(client=is_engine, initial_values=limits | {SettingCodes.ENABLE_PUSH: 0})
        self.h2.decoder.max_header_list_size = _MAX_SIZE
        self.h2.initiate_connection()
        self.h2.increment_flow_control_window(_CONNECTION_WINDOW)

    def flush(self) -> None:
        if data := self.h2.data_to_send():
            self.sock.sendall(data)

    def reset(self, stream: int, code: int) -> None:
        with suppress(StreamClosedError):
            self.h2.reset_stream(stream, code)


class _Flow:
    """One direction of a call. The source may send more only when the sink has taken what came before."""

    def __init__(self, source: _Peer, stream: int, sink: _Peer, sink_stream: int, change: _Change | None) -> None:
        self.source, self.stream = source, stream
        self.sink, self.sink_stream = sink, sink_stream
        self.has_head = False
        self.has_ended = False  # the source has sent all
        self.is_done = False  # the sink has got all
        self.trailers: _Fields = []
        self._change = change
        self._partial = bytearray()
        self._waiting = deque[memoryview]()
        self._unacknowledged = 0

    def add(self, data: bytes, counted_size: int) -> None:
        """Take the data of a frame. Raises DockerError."""
        self._unacknowledged += counted_size
        if self._change is None:
            self._waiting += [memoryview(data)] if data else []
            return
        self._partial += data
        while len(self._partial) >= _HEAD.size:
            is_compressed, size = _HEAD.unpack_from(self._partial)
            if is_compressed or size > _MAX_SIZE:
                raise DockerError(f"a build's message is compressed, or larger than {_MAX_SIZE >> 20} MiB")
            if len(self._partial) < (end := _HEAD.size + size):
                break
            changed = self._change(bytes(self._partial[_HEAD.size : end]))
            del self._partial[:end]
            self._waiting.append(memoryview(_HEAD.pack(False, len(changed)) + changed))

    def pump(self) -> None:
        """Send as much as the sink's window allows."""
        sink = self.sink.h2
        while self._waiting:
            if (room := min(sink.local_flow_control_window(self.sink_stream), sink.max_outbound_frame_size)) <= 0:
                return
            data = self._waiting.popleft()
            sink.send_data(self.sink_stream, bytes(data[:room]))
            if data[room:]:
                self._waiting.appendleft(data[room:])
        self.acknowledge()
        if self.has_ended and not self.is_done:
            self.is_done = True
            if self.trailers:
                sink.send_headers(self.sink_stream, self.trailers, end_stream=True)
            else:
                sink.end_stream(self.sink_stream)

    def acknowledge(self) -> None:
        if self._unacknowledged:
            self.source.h2.acknowledge_received_data(self._unacknowledged, self.stream)
            self._unacknowledged = 0


class GrpcRelay:
    """Relays between two blocking sockets. `admit` takes a call's path, and raises DockerError to refuse it."""

    def __init__(self, client: socket.socket, engine: socket.socket, admit: Callable[[str], CallChanges]) -> None:
        self._client_socket = client
        self._admit = admit
        self._engine = _Peer(engine, is_engine=True, max_calls=0)
        self._client: _Peer

    def run(self, from_client: bytes, from_engine: bytes) -> None:
        """Relay until either side ends its connection. The arguments have been read already. Raises OSError."""
        with suppress(H2Error):
            if self._greet(from_engine):
                self._relay(from_client)

    def _greet(self, data: bytes) -> bool:
        """Wait for the engine's settings. If it speaks no HTTP/2, the client gets its answer, and tries another way."""
        engine = self._engine
        engine.flush()
        data = data or engine.sock.recv(BUFFER_SIZE)
        if data.startswith(b"HTTP/"):
            self._client_socket.sendall(data)
            return False
        while data and not any(isinstance(each, events.RemoteSettingsChanged) for each in engine.h2.receive_data(data)):
            data = engine.sock.recv(BUFFER_SIZE)
        max_calls = min(engine.h2.remote_settings.max_concurrent_streams, (1 << 31) - 1)
        self._client = _Peer(self._client_socket, is_engine=False, max_calls=max_calls)
        return bool(data)

    def _relay(self, data: bytes) -> None:
        peers = {peer.sock.fileno(): peer for peer in (self._client, self._engine)}
        poll = select.poll()
        for fd in peers:
            poll.register(fd, select.POLLIN)
        is_open = self._receive(self._client, data)
        while is_open:
            for fd, _ in poll.poll():
                data = peers[fd].sock.recv(BUFFER_SIZE)
                is_open = is_open and bool(data) and self._receive(peers[fd], data)

    def _receive(self, peer: _Peer, data: bytes) -> bool:
        """Handle what a peer has sent. Return whether its connection goes on."""
        received = peer.h2.receive_data(data)
        for event in received:
            with suppress(StreamClosedError):  # a later event reports the stream's reset
                self._handle(peer, event)
        for flow in [*self._client.flows.values(), *self._engine.flows.values()]:
            with suppress(StreamClosedError):
                flow.pump()
        for answer in [flow for flow in self._engine.flows.values() if flow.is_done]:
            self._end(answer, ErrorCodes.NO_ERROR)
        self._engine.flush()
        self._client.flush()
        return not any(isinstance(event, events.ConnectionTerminated) for event in received)

    def _handle(self, peer: _Peer, event: events.Event) -> None:
        flow = peer.flows.get(getattr(event, "stream_id", 0))
        match event:
            case events.RequestReceived():
                self._begin(event.stream_id, _fields(event.headers))
            case events.DataReceived() if flow is None:
                peer.h2.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
            case events.DataReceived() if flow:
                try:
                    flow.add(event.data, event.flow_controlled_length)
                except DockerError as error:
                    answer = flow if peer is self._engine else self._engine.flows[flow.sink_stream]
                    self._refuse(answer.sink_stream, error, has_head=answer.has_head)
                    self._end(answer, ErrorCodes.CANCEL)
            case events.ResponseReceived() if flow and not event.stream_ended:
                flow.has_head = True
                flow.sink.h2.send_headers(flow.sink_stream, _fields(event.headers))
            case events.ResponseReceived() | events.TrailersReceived() if flow:
                flow.trailers = _fields(event.headers)
            case events.StreamEnded() if flow:
                flow.has_ended = True
            case events.StreamReset() if flow and not (peer is self._engine and flow.has_ended):
                self._end(flow, event.error_code)

    def _begin(self, stream: int, headers: _Fields) -> None:
        client, engine = self._client, self._engine
        types = [value for key, value in headers if key == b"content-type"]
        if len(types) != 1 or not types[0].startswith(_GRPC_TYPE):
            self._refuse_plain_request(stream)
            return
        try:
            changes = self._admit(dict(headers).get(b":path", b"").decode(errors="replace"))
            engine.h2.send_headers(far_stream := engine.h2.get_next_available_stream_id(), headers)
        except DockerError as error:
            self._refuse(stream, error, has_head=False)
        except TooManyStreamsError:
            client.reset(stream, ErrorCodes.REFUSED_STREAM)
        else:
            client.flows[stream] = _Flow(client, stream, engine, far_stream, changes.request)
            engine.flows[far_stream] = _Flow(engine, far_stream, client, stream, changes.response)

    def _end(self, flow: _Flow, code: int) -> None:
        """Forget both directions of a call, and reset those of its two streams that are still open."""
        for peer, stream in ((flow.source, flow.stream), (flow.sink, flow.sink_stream)):
            peer.flows.pop(stream).acknowledge()
            peer.reset(stream, code)

    def _refuse(self, stream: int, error: DockerError, *, has_head: bool) -> None:
        head = [] if has_head else [(b":status", b"200"), (b"content-type", _GRPC_TYPE)]
        status = _UNIMPLEMENTED if error.status == 501 else _FAILED_PRECONDITION
        trailers = [(b"grpc-status", status), (b"grpc-message", quote(str(error), safe=" `',:/").encode())]
        with suppress(StreamClosedError):
            self._client.h2.send_headers(stream, [*head, *trailers], end_stream=True)
        self._client.reset(stream, ErrorCodes.NO_ERROR)

    def _refuse_plain_request(self, stream: int) -> None:
        message = "in a copy, HTTP/2 carries only BuildKit's calls: use HTTP/1.1 for the rest of Docker's API"
        body = json.dumps({"message": message}).encode()
        self._client.h2.send_headers(stream, [(b":status", b"505"), (b"content-type", b"application/json")])
        self._client.h2.send_data(stream, body, end_stream=True)


def _fields(headers: Iterable[tuple[bytes | str, bytes | str]]) -> _Fields:
    return list(headers)  # type: ignore[arg-type]  # without a header encoding, h2 returns bytes
