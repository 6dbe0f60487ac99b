"""Which instance each conversation has, remembered across restarts of the relay on either host."""

from __future__ import annotations

from appswitch.model.service import Service, program_of
from appswitch.relay.conntrack import ALL, Flow, Key
from appswitch.relay.pins import Pins, digest
from appswitch.relay.program import Program
from appswitch.table.codec import OWN, host_id

_CLIENT, _SERVER = b"c", b"s"


class Instance:
    """A program on some host, as a pin names it."""

    def __init__(self, value: bytes) -> None:
        self._host, self.program = value[:8], int.from_bytes(value[8:16])
        self.is_local = self._host == OWN

    def owns(self, row: Service) -> bool:
        return program_of(row.instance) == self.program and host_id(row.host) == self._host


class Affinity:
    """A pin lasts as long as its flow, unless it is released first."""

    def __init__(self, run_dir: str) -> None:
        self._pins = Pins(f"{run_dir}/state/relay-pins", ALL)
        self.close = self._pins.close

    def pin(self, flow: Flow, client: Program, key: Key, host: str, instance: int) -> None:
        if self.answered_before(client, key):
            return  # it is the server, and spoke first after a restart
        flow.pin = _name(_CLIENT, client, key)
        self._pins.hold(flow.pin, host_id(host) + program_of(instance).to_bytes(8))

    def pinned(self, client: Program, key: Key) -> Instance | None:
        """The instance that was chosen for these datagrams; None if the program is not their conversation's client."""
        value = self._pins.get(_name(_CLIENT, client, key))
        return None if value is None else Instance(value)

    def awaits(self, client: Program, key: Key, server: Program) -> bool:
        """Whether these datagrams are pinned to this program of this host."""
        found = self.pinned(client, key)
        return found is not None and found.is_local and found.program == server.id

    def pin_answers(self, flow: Flow, server: Program, key: Key) -> None:
        """Remember that datagrams with this key answer a client on another host."""
        flow.pin = _name(_SERVER, server, key)
        self._pins.hold(flow.pin)

    def answered_before(self, server: Program, key: Key) -> bool:
        """Whether they did under an earlier relay, and that client has not been heard since."""
        return self._pins.is_idle(_name(_SERVER, server, key))

    def release(self, flow: Flow) -> None:
        """Let the pin outlast the flow, which is about to be dropped."""
        self._pins.release(flow.pin)
        flow.pin = b""

    def forget(self, flow: Flow) -> None:
        self._pins.remove(flow.pin)
        flow.pin = b""


def _name(role: bytes, program: Program, key: Key) -> bytes:
    return digest(role + program.id.to_bytes(8) + key)
