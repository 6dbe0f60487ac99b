"""The attributes of a connection's client or server that policy rules can match."""

from typing import Any, NamedTuple

from appswitch.model.address import pack, unpack
from appswitch.model.apps import app_tags
from appswitch.model.containers.engine_tags import unscoped
from appswitch.model.identity import Tags
from appswitch.util import previous_release

#: The `uid` of a side of a policy's [[test]] that states none. Unlike None, it matches no rule.
NO_UID = -1


class Party(NamedTuple):
    """One side of a connection. An attribute is None if it is unknown, and "" if it is known to be absent.

    `address` is the virtual IP, or the real address if the party is `outside` AppSwitch. `user` is the name of `uid` on
    the party's own host. `source` is the address that a remote client presents to its server, if that differs from
    `address`. `domains` has the DNS names by which a client has looked up an outside server's address.
    """

    name: str | None = None
    address: bytes | None = None
    tags: Tags = ()
    uid: int | None = None
    user: str | None = None
    host: str | None = None
    outside: bool = False
    source: bytes | None = None
    domains: tuple[str, ...] = ()

    @property
    def label(self) -> str:
        return app_tags.label(self.name, self.tags) or (unpack(self.address) if self.address else "unknown")

    @property
    def names(self) -> tuple[str | None, ...]:
        """The names that a rule's `name` is compared with: `db.shop` of the Compose project `shop` is also `db`."""
        short = self.name and unscoped(self.name, self.tags)
        return (self.name,) if short == self.name else (self.name, short)

    def document(self) -> list[Any]:
        """Return the JSON form of a program's party."""
        assert self.address is not None
        return [
            self.name,
            unpack(self.address),
            self.tags,
            self.uid,
            self.user,
            self.host,
            *previous_release.PARTY_FIELDS,
        ]

    @classmethod
    def from_document(cls, document: object) -> Party:
        """Parse the result of `document`. Raises ValueError or TypeError if it is malformed."""
        match document:
            case [str(name), str(address), list(tags), int(uid), str() | None as user, str(host), *_]:
                pairs = tuple((str(key), str(value)) for key, value in tags)
                return cls(name, pack(address), pairs, uid, user, host)
        raise ValueError("these are not the attributes of a program")


def outsider(address: bytes, domains: tuple[str, ...] = ()) -> Party:
    """Return the party of an outside address: a client of a gateway or published port, or an unknown destination."""
    return Party(address=address, outside=True, domains=domains)
