"""One end of a tunnel: reads and writes its frames, and lets its streams take turns. `protocol` has the format."""

import fcntl
import os
from collections import OrderedDict, deque
from collections.abc import Callable
from contextlib import suppress
from itertools import islice
from select import EPOLLOUT

from appswitch.features.forward import protocol
from appswitch.features.forward.protocol import HEADER, MAX_PAYLOAD_SIZE, FrameKind, ProtocolError
from appswitch.features.forward.stream import TunnelStream
from appswitch.linux.events.event_loop import EventLoop
from appswitch.linux.events.timers import Timer

#: Seconds between pings, and how many may pass without a byte from the other end before the link counts as lost.
PING_INTERVAL = 5.0
_MAX_MISSED_PINGS = 12
#: Seconds without a byte after which the other end's ping is overdue.
_STALL_TIMEOUT = PING_INTERVAL + 2.0
_PIPE_SIZE = 1 << 20
_MAX_PIECES_PER_WRITE = 512


class Tunnel:
    """Takes ownership of the descriptors `incoming` and `outgoing`.

    `on_frame` gets the frames of the kinds OPEN, STATUS and PARTS. `on_close` gets the reason when the tunnel ends,
    which is "" if the other end has closed it.
    """

    def __init__(
        self,
        loop: EventLoop,
        incoming: int,
        outgoing: int,
        on_frame: Callable[[int, int, memoryview], None],
        on_close: Callable[[str], None],
    ) -> None:
        self.loop = loop
        self.streams: dict[int, TunnelStream] = {}
        self._incoming = incoming
        self._outgoing = outgoing
        self._on_frame = on_frame
        self._on_close = on_close
        self._is_closed = False
        #: The streams that may have something to send, in the order of their turns.
        self._scheduled: OrderedDict[int, None] = OrderedDict()
        self._bulk_streams: set[int] = set()
        self._output: deque[memoryview] = deque()
        self._output_size = 0
        self._is_writing = False
        self._input = memoryview(bytearray(_PIPE_SIZE))
        self._input_size = 0
        self._missed_pings = 0
        self._received_at = loop.now()
        self._ping_timer = Timer(loop, self._ping)
        for fd in (incoming, outgoing):
            os.set_blocking(fd, False)
            with suppress(OSError):  # some ssh servers use sockets
                fcntl.fcntl(fd, fcntl.F_SETPIPE_SZ, _PIPE_SIZE)
        loop.on_readable(incoming, self._read)
        self._ping_timer.start(PING_INTERVAL)

    @property
    def is_stalled(self) -> bool:
        """Whether a ping is overdue, so that the link may be down."""
        return self.loop.now() - self._received_at > _STALL_TIMEOUT

    def add_stream(self, number: int) -> TunnelStream:
        self.streams[number] = TunnelStream(self, number)
        return self.streams[number]

    def forget(self, number: int) -> None:
        self.streams.pop(number, None)
        self._bulk_streams.discard(number)

    def window_for(self, number: int) -> int:
        """Return the window for a stream that needs more credit."""
        self._bulk_streams.add(number)
        return protocol.window(len(self._bulk_streams))

    def close(self, reason: str = "") -> None:
        """End the tunnel, and reset its connections."""
        if self._is_closed:
            return
        self._is_closed = True
        self._ping_timer.cancel()
        for stream in list(self.streams.values()):
            stream.close()
        for fd in (self._incoming, self._outgoing):
            self.loop.forget(fd)
            os.close(fd)
        self._on_close(reason)

    def _ping(self) -> None:
        self._missed_pings += 1
        if self._missed_pings > _MAX_MISSED_PINGS:
            self.close(f"nothing has arrived for {PING_INTERVAL * _MAX_MISSED_PINGS:g} s")
            return
        self.send(FrameKind.PING, 0)
        self._ping_timer.start(PING_INTERVAL)

    # writing ----------------------------------------------------------------------------------------------

    def schedule(self, number: int) -> None:
        """Let a stream read its socket when its turn comes."""
        self._scheduled[number] = None
        self._start_writing()

    def send(self, kind: FrameKind, number: int, payload: bytes = b"") -> None:
        self.write(HEADER.pack(kind, number, len(payload)))
        if payload:
            self.write(payload)

    def write(self, data: bytes) -> None:
        self._output.append(memoryview(data))
        self._output_size += len(data)
        self._start_writing()

    def _start_writing(self) -> None:
        if not (self._is_writing or self._is_closed):
            self._is_writing = True
            self.loop.watch(self._outgoing, EPOLLOUT, self._on_writable)

    def _on_writable(self, _events: int) -> None:
        while self._scheduled and self._output_size < MAX_PAYLOAD_SIZE:
            number, _ = self._scheduled.popitem(last=False)
            if number in self.streams and self.streams[number].read():
                self._scheduled[number] = None
        try:
            size = os.writev(self._outgoing, list(islice(self._output, _MAX_PIECES_PER_WRITE)))
        except BlockingIOError:
            return
        except OSError:
            self.loop.forget(self._outgoing)  # the other end has gone, and `_read` gets its last frames
            return
        self._output_size -= size
        while size and size >= len(self._output[0]):
            size -= len(self._output.popleft())
        if size:
            self._output[0] = self._output[0][size:]
        if not (self._output or self._scheduled):
            self._is_writing = False
            self.loop.forget(self._outgoing)

    # reading ----------------------------------------------------------------------------------------------

    def _read(self) -> None:
        try:
            size = os.readv(self._incoming, [self._input[self._input_size :]])
        except BlockingIOError:
            return
        except OSError:
            size = 0
        if not size:
            self.close()
            return
        self._missed_pings = 0
        self._received_at = self.loop.now()
        data = self._input[: self._input_size + size]
        try:
            rest = self._handle_frames(data)
        except ProtocolError as error:
            self.close(f"the other end has sent {error}")
            return
        self._input_size = len(rest)
        if len(rest) < len(data):
            self._input[: len(rest)] = rest

    def _handle_frames(self, data: memoryview) -> memoryview:
        """Handle all whole frames, and return the rest. Raises ProtocolError."""
        while len(data) >= HEADER.size:
            kind, number, size = HEADER.unpack_from(data)
            if size > MAX_PAYLOAD_SIZE:
                raise ProtocolError("something that is not a frame")
            end = HEADER.size + size
            if len(data) < end:
                break
            if kind in (FrameKind.OPEN, FrameKind.STATUS, FrameKind.PARTS):
                self._on_frame(kind, number, data[HEADER.size : end])
            elif (stream := self.streams.get(number)) is not None:  # frames may cross a RESET
                stream.receive(kind, data[HEADER.size : end])
            data = data[end:]
        return data
