"""Remembers which instance (one program's UDP port) serves each UDP conversation, even across a restart of a relay.

Each such record is a "pin", stored by `pins.py`. A `Key` is a datagram's addresses and ports, and a flow is a
conversation's entry in the connection tracking table.
"""

from appswitch.model.service import Service, program_of
from appswitch.relay.program import RelayProgram
from appswitch.relay.recovery.pins import Pins, digest
from appswitch.relay.udp.conntrack import MAX_FLOWS, Key, UdpFlow, capacity
from appswitch.table.codec import OWN_HOST_ID, host_id

_CLIENT, _SERVER = b"c", b"s"  # the role of the program that sends the datagrams with a pin's key


class PinnedInstance:
    """The program that a pin names: `value` is a host's id and a program's id, in 8 bytes each."""

    def __init__(self, value: bytes) -> None:
        self._host, self.program = value[:8], int.from_bytes(value[8:16])
        self.is_local = self._host == OWN_HOST_ID

    def owns(self, row: Service) -> bool:
        return program_of(row.instance) == self.program and host_id(row.host) == self._host


class Affinity:
    """The relay's pins. A pin lasts as long as its flow, unless it is released first."""

    def __init__(self, run_dir: str) -> None:
        self._pins = Pins(f"{run_dir}/state/relay-pins", capacity(MAX_FLOWS))
        self.close = self._pins.close
        self.has_idle_pins = self._pins.has_idle

    def pin(self, flow: UdpFlow, client: RelayProgram, key: Key, host: str, instance: int) -> None:
        """Pin the client's datagrams with this key to an instance on `host`."""
        if self.has_idle_pins() and self.replied_before(client, key):
            return  # this program is really the server, and sent first after a restart
        flow.pin = _pin_key(_CLIENT, client, key)
        self._pins.use(flow.pin, host_id(host) + program_of(instance).to_bytes(8))

    def pinned(self, client: RelayProgram, key: Key) -> PinnedInstance | None:
        """Return the instance chosen for this key, or None if the program is not the conversation's client."""
        value = self._pins.get(_pin_key(_CLIENT, client, key))
        return None if value is None else PinnedInstance(value)

    def is_pinned_to(self, client: RelayProgram, key: Key, server: RelayProgram) -> bool:
        """Return whether the client's datagrams with this key are pinned to `server`, a program on this host."""
        instance = self.pinned(client, key)
        return instance is not None and instance.is_local and instance.program == server.id

    def pin_replies(self, flow: UdpFlow, server: RelayProgram, key: Key) -> None:
        """Record that the server's datagrams with this key are replies to a client on another host."""
        flow.pin = _pin_key(_SERVER, server, key)
        self._pins.use(flow.pin)

    def replied_before(self, server: RelayProgram, key: Key) -> bool:
        """Return whether this key carried replies under an earlier relay, and the client has sent nothing since."""
        return self._pins.is_idle(_pin_key(_SERVER, server, key))

    def release(self, flow: UdpFlow) -> None:
        """Keep the flow's pin after the flow is dropped, so that the conversation can resume."""
        self._pins.release(flow.pin)
        flow.pin = b""

    def forget(self, flow: UdpFlow) -> None:
        if flow.pin:
            self._pins.remove(flow.pin)
            flow.pin = b""


def _pin_key(role: bytes, program: RelayProgram, key: Key) -> bytes:
    return digest(role + program.id.to_bytes(8) + key)
