"""Finds the programs whose datagrams the relay routes, by id and by address."""

from appswitch.model.identity import vip_behind
from appswitch.peer.header.scoped_loopback import SCOPE_SIZE, is_scoped, scope_of
from appswitch.relay.packets.packets import FourTuple
from appswitch.relay.program import RelayProgram
from appswitch.relay.udp.conntrack import Key, Owner


class AttachedPrograms:
    """This host's programs that have an identity. Others may keep and read `by_id` and `by_vip`."""

    def __init__(self) -> None:
        self.by_id: dict[Owner, RelayProgram] = {}
        self.by_vip: dict[bytes, list[RelayProgram]] = {}
        self._vips_by_scope: dict[bytes, bytes] = {}

    def add(self, program: RelayProgram) -> None:
        assert program.identity is not None
        vip = program.identity.vip
        self.by_id[program.id] = program
        self.by_vip.setdefault(vip, []).append(program)
        self._vips_by_scope[scope_of(vip)] = vip

    def remove(self, program: RelayProgram) -> None:
        self.by_id.pop(program.id, None)
        if program.identity is None:
            return
        vip = program.identity.vip
        siblings = self.by_vip.get(vip, [])
        if program in siblings:
            siblings.remove(program)
        if not siblings:
            self.by_vip.pop(vip, None)
            self._vips_by_scope.pop(scope_of(vip), None)

    def at(self, address: bytes) -> list[RelayProgram]:
        """Return the programs that have an address, which may be a scoped loopback address of a header."""
        vip = self._vips_by_scope.get(address[:SCOPE_SIZE], b"") if is_scoped(address) else vip_behind(address)
        return self.by_vip.get(vip, [])

    def is_open(self, owner: Owner, key: Key) -> bool:
        """Return whether the program still has a socket that could have sent datagrams with this key."""
        program = self.by_id.get(owner)
        source, source_port, destination, port = FourTuple.of_key(key)
        return program is None or program.has_socket_for(destination, port, source, source_port)
