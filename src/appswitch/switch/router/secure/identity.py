"""This host's keys, its copy of the ledger, and on an admin the authority's key and tokens."""

from __future__ import annotations

import os

from appswitch.control.errors import SwitchError
from appswitch.switch import trust_file
from appswitch.switch.membership import Membership
from appswitch.switch.trust_file import TrustState
from appswitch.trust import signing
from appswitch.trust.certificates import Authority, Host, Request
from appswitch.trust.issued_tokens import Issued
from appswitch.trust.ledger import Ledger
from appswitch.trust.signing import Signer, Untrusted


class Identity:
    """Of a host that has a certificate. Raises SwitchError if `stored` has none."""

    def __init__(self, memory: str, stored: TrustState) -> None:
        self._memory, self._stored = memory, stored
        self.tunnel_secret = stored.tunnel_secret
        try:
            self.signer, self.ledger = Signer(stored.secret), Ledger(Authority(stored.authority))
            self.admin = Signer(stored.authority_secret) if stored.authority_secret else None
            self.tokens = [Issued(*fields) for fields in stored.tokens]
            _, refused = self.ledger.merge(stored.statements)
            host = self.ledger.host(self.signer.public)
            if refused or host is None or host.tunnel_key != signing.tunnel_key(stored.tunnel_secret):
                raise ValueError
            if self.admin is not None and self.admin.public != self.ledger.authority.key:
                raise ValueError
            if not all(token.is_well_formed for token in self.tokens):
                raise ValueError
        except (ValueError, TypeError):
            raise SwitchError(
                f"{trust_file.path_beside(memory)}, which has this host's keys, is damaged: restore it from a backup, "
                "or run `appswitch leave --force` and join again with a new token"
            ) from None
        self.host: Host = host

    @classmethod
    def found(cls, memory: str, stored: TrustState, name: str) -> Identity:
        """The first admin, with a new authority. It is not saved yet."""
        admin = Signer.generate()
        authority = Authority.create(admin, stored.label)
        request = Request(name, Signer(stored.secret).public, signing.tunnel_key(stored.tunnel_secret))
        stored.authority, stored.authority_secret = authority.der, admin.secret
        stored.statements, stored.tokens = [Ledger(authority).certificate(admin, request, "")], []
        return cls(memory, stored)

    @property
    def is_member(self) -> bool:
        return self.ledger.is_member(self.host.key)

    @property
    def peers(self) -> list[Host]:
        """The other members; none if this host was removed."""
        return [host for host in self.ledger.members.values() if host.key != self.host.key] if self.is_member else []

    def require_admin(self, action: str) -> Signer:
        """Raises Untrusted."""
        if self.admin is None:
            admins = [one.name for one in self.peers if (place := self.ledger.endpoint(one.key)) and place.is_admin]
            raise Untrusted(
                f"only an admin host may {action}: run this on {' or '.join(admins[:3]) or 'one'}, or make this host "
                "an admin with `appswitch trust import FILE`"
            )
        return self.admin

    def save(self) -> None:
        """Raises SwitchError."""
        stored = self._stored
        stored.authority_secret = self.admin.secret if self.admin else b""
        stored.statements, stored.tokens = list(self.ledger.statements.values()), list(map(list, self.tokens))
        stored.others, stored.is_removed = len(self.peers), not self.is_member
        trust_file.save(self._memory, stored)


def load(memory: str, settings: Membership) -> Identity | None:
    """None if this host has no certificate in its cluster, and needs none. Raises SwitchError."""
    stored = trust_file.load(memory)
    if stored is not None and stored.label == settings.label and stored.authority:
        return Identity(memory, stored)
    if settings.secure:
        raise SwitchError(
            f"this host's cluster is secure, but {trust_file.path_beside(memory)} with its keys is missing: restore "
            "it from a backup, or run `appswitch leave` and join again with a new token"
        )
    return None


def removed(identity: Identity) -> str:
    why = "was removed from" if identity.ledger.is_removed(identity.host.key) else "has lost its name to another in"
    return f"this host {why} the cluster: run `appswitch leave`; to return, join with a new token"


def new_keys(label: str) -> TrustState:
    return TrustState(label, Signer.generate().secret, os.urandom(signing.KEY_SIZE))
