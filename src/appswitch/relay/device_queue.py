"""Bounds the bytes that a program has sent and the relay has not handled yet, and counts the packets that are dropped.

A veth pair's packet socket has a limit in bytes. A TAP device limits only the number of packets, and that must be high
for bursts of short ones. So when long packets pile up there, the relay moves them here and discards the surplus.
"""

import select
from collections import deque
from contextlib import suppress

from appswitch.dns.forward import Stats
from appswitch.launch.namespace_setup import DEVICE
from appswitch.linux.events import nonblocking
from appswitch.linux.events.timers import Callback, Timer, Timers
from appswitch.linux.network import device, netlink
from appswitch.linux.sockets import buffers
from appswitch.linux.sockets.view import view
from appswitch.relay.program import RelayProgram

MAX_BYTES = 32 << 20
#: Seconds between two readings of a busy device's drop counter.
_COUNT_INTERVAL = 0.25


class DeviceQueue:
    """The waiting frames of one program. `serve` is called while some wait here, because epoll does not report them."""

    __slots__ = ("__dict__", "_program", "frames")  # the compiled core reads slots faster

    def __init__(self, timers: Timers, stats: Stats, program: RelayProgram, serve: Callback) -> None:
        self._stats = stats
        self._program = program
        self._is_tun = program.kind in device.TUNTAP_KINDS
        #: The frames that have left the device and still wait, and their total size.
        self.frames = deque[bytes]()
        self._size = 0
        #: Whether its DNS queries are discarded, because nobody is left to read the answers.
        self.skips_queries = False
        #: How many DNS queries have been read since the relay last caught up with the program.
        self.query_burst = 0
        self._counted_drops = 0
        self._serve_timer = Timer(timers, serve)
        self._count_timer = Timer(timers, self._count_drops)
        if not self._is_tun:
            with suppress(OSError):
                buffers.enlarge(view(program.fd))  # root's relay may exceed the limit of the socket's creator

    def read(self) -> bytes:
        """Return the oldest frame. Raises BlockingIOError if there is none, and OSError if the device has failed."""
        if not self.frames:
            return device.read_frame(self._program.fd)
        self._size -= len(self.frames[0])
        if len(self.frames) > 1 and not self._serve_timer.pending:
            self._serve_timer.start(0)
        return self.frames.popleft()

    def put_back(self, frame: bytes) -> None:
        """Make a frame that was just read the oldest again. The caller must `read` it in the same turn."""
        self.frames.appendleft(frame)
        self._size += len(frame)

    def is_empty(self) -> bool:
        poll = select.poll()
        poll.register(self._program.fd, select.POLLIN)
        return not self.frames and not poll.poll(0)

    def on_burst(self, frame_size: int, is_drained: bool) -> None:
        """Call this after a turn in which several packets were waiting, with the size of the last frame."""
        if not self._count_timer.pending:
            self._count_timer.start(_COUNT_INTERVAL)
        if self._is_tun and not is_drained and (self.frames or frame_size * device.QUEUE_LENGTH > MAX_BYTES):
            self._empty_device()

    def _empty_device(self) -> None:
        with suppress(OSError):  # it is empty
            for _ in range(device.QUEUE_LENGTH):
                if self._size < MAX_BYTES and len(self.frames) < device.QUEUE_LENGTH:
                    self.frames.append(device.read_frame(self._program.fd))
                    self._size += len(self.frames[-1])
                else:
                    start = memoryview(bytearray(device.PREFIX_SIZE[self._program.kind] + 1))
                    nonblocking.read_into(self._program.fd, start)  # the rest is not copied
                    self._stats.add("udp_dropped")
        if self.frames:
            self._serve_timer.start(0)

    def ignore_earlier_drops(self) -> None:
        """Count only what is dropped from now on. Call this for a device that has been served before."""
        self._counted_drops = self._read_drops()

    def _count_drops(self) -> None:
        drops = self._read_drops()
        self._stats.add("udp_dropped", (drops - self._counted_drops) % (1 << 32))
        self._counted_drops = drops

    def _read_drops(self) -> int:
        with suppress(OSError):  # the device is gone
            if not self._is_tun:
                return buffers.drops(view(self._program.fd))
            if self._program.rule_socket is not None:
                return netlink.transmit_drops(self._program.rule_socket, DEVICE)
        return self._counted_drops

    def close(self) -> None:
        """Count the last drops and stop the timers. Call this before the device is closed."""
        if self._count_timer.pending:
            self._count_drops()
        if self.frames:
            self._stats.add("udp_dropped", len(self.frames))
        self._count_timer.cancel()
        self._serve_timer.cancel()
