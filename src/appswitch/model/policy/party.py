"""One side of a connection, as policy sees it."""

from __future__ import annotations

from typing import Any, NamedTuple

from appswitch.model import app_tags
from appswitch.model.address import pack, unpack
from appswitch.model.containers.engine_tags import unscoped
from appswitch.model.identity import Tags


class Party(NamedTuple):
    """None: the attribute is not known. "": it is known that there is none.

    `address`: the virtual IP, or the real address of one that is `outside`. `user`: the name that `uid` has on the
    party's own host. `groups_only`: that host is of a version which knows the group rule alone. `source`: another
    address that a client of another host shows to its server, if any.
    """

    name: str | None = None
    address: bytes | None = None
    tags: Tags = ()
    uid: int | None = None
    user: str | None = None
    host: str | None = None
    outside: bool = False
    groups_only: bool = False
    source: bytes | None = None

    @property
    def label(self) -> str:
        return app_tags.label(self.name, self.tags) or (unpack(self.address) if self.address else "unknown")

    @property
    def names(self) -> tuple[str | None, ...]:
        """What a rule's `name` is compared with: `db.shop` of the Compose project `shop` is also `db`."""
        short = self.name and unscoped(self.name, self.tags)
        return (self.name,) if short == self.name else (self.name, short)

    def document(self) -> list[Any]:
        """Of a program, for JSON."""
        assert self.address is not None
        return [self.name, unpack(self.address), self.tags, self.uid, self.user, self.host, self.groups_only]

    @classmethod
    def of(cls, document: object) -> Party:
        """ValueError or TypeError."""
        match document:
            case [str(name), str(address), list(tags), int(uid), str() | None as user, str(host), bool(old), *_]:
                return cls(
                    name,
                    pack(address),
                    tuple((str(key), str(value)) for key, value in tags),
                    uid,
                    user,
                    host,
                    False,
                    old,
                )
        raise ValueError("these are not the attributes of a program")


def outsider(address: bytes) -> Party:
    """A client that comes by a gateway or a published port, or a destination that is not in the table."""
    return Party(address=address, outside=True)
