"""A stand-in for nscd(8) that knows one user and some groups by number."""

import socket
import struct
import threading
from contextlib import suppress
from pathlib import Path

_VERSION, _USER_BY_ID, _GROUP_BY_ID = 2, 1, 3
#: GETHOSTBYNAME to GETHOSTBYADDRv6, GETFDHST and GETAI.
HOST_REQUESTS = {4, 5, 6, 7, 13, 14}


class Nscd:
    """The user is `remote`. `asked` has the type of each request, and `cut` shortens every reply to that size."""

    def __init__(self, path: Path, uid: int, gid: int, groups: dict[int, tuple[bytes, list[bytes]]]) -> None:
        self.asked: list[int] = []
        self.cut: int | None = None
        fields = [b"remote\0", b"hash\0", b"Re:mote\0", b"/home/remote\0", b"/bin/sh\0"]
        sizes = [len(field) for field in fields]
        header = struct.pack("9i", _VERSION, 1, *sizes[:2], uid, gid, *sizes[2:])
        self._replies = {(_USER_BY_ID, b"%d\0" % uid): header + b"".join(fields)}
        for number, (name, members) in groups.items():
            fields = [field + b"\0" for field in (name, b"hash", *members)]
            sizes = [len(field) for field in fields]
            header = struct.pack(f"{6 + len(members)}i", _VERSION, 1, *sizes[:2], number, len(members), *sizes[2:])
            self._replies[_GROUP_BY_ID, b"%d\0" % number] = header + b"".join(fields)
        self._path, self._listener = path, socket.create_server(str(path), family=socket.AF_UNIX)
        path.chmod(0o666)
        self._thread = threading.Thread(target=self._serve)
        self._thread.start()

    def close(self) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)
        self._thread.join()
        self._listener.close()
        self._path.unlink()

    def _serve(self) -> None:
        with suppress(OSError):  # it was closed
            while True:
                with self._listener.accept()[0] as client, suppress(ConnectionError):
                    if request := client.recv(1024):
                        _, kind, _ = struct.unpack_from("3i", request)
                        self.asked.append(kind)
                        client.sendall(self._replies.get((kind, request[12:]), b"")[: self.cut])
