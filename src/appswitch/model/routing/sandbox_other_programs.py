"""Decides which other programs a sandboxed program may reach: its own name's, its application's, and the listed ones.

Otherwise an unconfined program, such as a proxy, could carry its traffic outside.
"""

from collections.abc import Iterator, Mapping
from typing import NamedTuple

from appswitch.model import domains
from appswitch.model.apps import app_tags
from appswitch.model.identity import DOMAIN, Identity
from appswitch.model.policy.party import Party
from appswitch.model.routing import granting
from appswitch.model.routing.results import Deny

_NO_LIST = "a sandbox reaches other programs only through its allow list, and --egress allow has left it without one"


class SandboxedClient(NamedTuple):
    """A program with `--sandbox`, or any client of port 53 with an allow list. `links` maps its aliases to names."""

    identity: Identity
    restriction: granting.Restriction | None
    links: Mapping[str, str]

    @property
    def is_audited(self) -> bool:
        return self.restriction is not None and self.restriction.audit

    def may_reach(self, server: Party, port: int, address: bytes = b"") -> bool:
        """Return whether the rules allow a program's port. `address` is the one dialed, if that is known."""
        if server.address == self.identity.vip or self._is_same_application(server):
            return True
        if self.restriction is None:
            return False
        allowed = self.restriction.allowed
        if any(allowed.has_address(each, port) for each in (server.address, address) if each):
            return True
        return any(allowed.match_name(name, port) for name in self._names(server))

    def denial(self, server: Party, port: int) -> Deny:
        """Return the denial of a program's port, with the entry that would allow it."""
        if self.restriction is None:
            return Deny(_NO_LIST, server.label)
        name = server.name or ""
        if name and not domains.is_name(name):
            name = f"{name}.{DOMAIN}"
        entry = granting.entry_for(name, server.address or b"", port)
        return Deny(granting.denial_rule(entry), server.label, name=name)

    def _is_same_application(self, server: Party) -> bool:
        """Return whether both are parts of one application file. An included application has a name of its own."""
        files = app_tags.file_digests(self.identity.tags)
        return bool(files) and files == app_tags.file_digests(server.tags) and server.uid == self.identity.uid

    def _names(self, server: Party) -> Iterator[str]:
        """Yield the names by which a list may refer to a program."""
        if server.name:
            yield server.name
            yield f"{server.name}.{DOMAIN}"
            yield from (alias for alias, name in self.links.items() if name == server.name)
