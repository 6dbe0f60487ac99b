"""Invalidates the DNS replies that the relay has put into the kernel, whenever the service table is written.

Each such reply has a copy of a random token, and is used only while a BPF map has the same one. A writer replaces the
token after its transaction, so a change applies at once, even if the relay is busy or stopped. Writers find the map by
its ID, in a file that exists only once a program has made many lookups.
"""

import os
from contextlib import suppress

from appswitch.linux import libc
from appswitch.linux.bpf import maps
from appswitch.linux.bpf.maps import BpfMap, MapSpec

_MAP_NAME = "appswitch_token"
_SPEC = MapSpec(maps.ARRAY, key_size=4, value_size=8, max_entries=1)
_KEY = bytes(_SPEC.key_size)


class OffloadToken:
    """The relay's handle on the token of the table in `directory`."""

    def __init__(self, directory: str) -> None:
        """Raises OSError if the map or the file cannot be created."""
        self._map = BpfMap.create(_MAP_NAME, _SPEC)
        self.fd = self._map.fd
        try:
            with libc.closing_fd(os.open(_path(directory), os.O_WRONLY | os.O_CREAT, 0o600)) as file:
                os.write(file, maps.map_id(self.fd).to_bytes(4))
        except OSError:
            os.close(self.fd)
            raise

    def read(self) -> bytes:
        """Return the token. It is good for a reply if the table is found unchanged after this call."""
        token = self._map.get(_KEY)
        assert token is not None
        return token

    def replace(self) -> None:
        _replace(self._map)


def invalidate(directory: str) -> None:
    """Replace the token, if there is one. Should that fail, the replies still expire by themselves."""
    with suppress(OSError):
        with open(_path(directory), "rb", buffering=0) as file:
            map_id = int.from_bytes(file.read(4))
        with libc.closing_fd(maps.open_map(map_id)) as fd:
            if maps.map_name(fd) == _MAP_NAME:  # after its relay has ended, the ID may pass to another map
                _replace(BpfMap(fd, _SPEC))


def _replace(token_map: BpfMap) -> None:
    token_map.put(_KEY, os.urandom(_SPEC.value_size))


def _path(directory: str) -> str:
    return f"{directory}/offload-token"
