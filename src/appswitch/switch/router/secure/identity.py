"""This host's credentials in a secure cluster, loaded from and saved to its trust file.

They are its private keys and its copy of the *ledger*, the signed statements about who is a member. An *admin* host
also has the certificate authority's key and the join tokens that it has issued.
"""

from __future__ import annotations

import os

from appswitch.control.errors import SwitchError
from appswitch.switch import identity_files, trust_file
from appswitch.switch.membership import Membership
from appswitch.switch.trust_file import TrustState
from appswitch.trust import signing
from appswitch.trust.certificates import Authority, CertificateRequest, CertifiedHost
from appswitch.trust.issued_tokens import IssuedToken
from appswitch.trust.ledger import Ledger
from appswitch.trust.signing import Signer, Untrusted


class HostCredentials:
    """A certified host's credentials, kept beside `membership_path`. Raises SwitchError if `stored` is invalid."""

    def __init__(self, membership_path: str, stored: TrustState) -> None:
        self._membership_path, self._stored = membership_path, stored
        self.tunnel_secret = stored.tunnel_secret
        try:
            self.signer, self.ledger = Signer(stored.secret), Ledger(Authority(stored.authority))
            self.admin = Signer(stored.authority_secret) if stored.authority_secret else None
            self.tokens = [IssuedToken(*fields) for fields in stored.tokens]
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
                f"{trust_file.path_beside(membership_path)}, which has this host's keys, is damaged: restore it from "
                "a backup, or run `appswitch leave --force` and join again with a new token"
            ) from None
        self.host: CertifiedHost = host

    @classmethod
    def create_authority(cls, membership_path: str, stored: TrustState, name: str) -> HostCredentials:
        """Create a new authority, with this host as its first admin. The result is not saved yet."""
        admin = Signer.generate()
        authority = Authority.create(admin, stored.label)
        request = CertificateRequest(name, Signer(stored.secret).public, signing.tunnel_key(stored.tunnel_secret))
        stored.authority, stored.authority_secret = authority.der, admin.secret
        stored.statements, stored.tokens = [Ledger(authority).certificate(admin, request, "")], []
        return cls(membership_path, stored)

    @property
    def is_member(self) -> bool:
        return self.ledger.is_member(self.host.key)

    @property
    def peers(self) -> list[CertifiedHost]:
        """The other members, or none if this host was removed."""
        return [host for host in self.ledger.members.values() if host.key != self.host.key] if self.is_member else []

    def require_admin(self, action: str) -> Signer:
        """Return the authority's signer. Raises Untrusted, naming `action`, if this host is not an admin."""
        if self.admin is None:
            admins = [
                peer.name for peer in self.peers if (endpoint := self.ledger.endpoint(peer.key)) and endpoint.is_admin
            ]
            raise Untrusted(
                f"only an admin host may {action}: run this on {' or '.join(admins[:3]) or 'one'}, or make this host "
                "an admin with `appswitch trust import FILE`"
            )
        return self.admin

    def save(self) -> None:
        """Write the trust file. Raises SwitchError on failure."""
        stored = self._stored
        stored.authority_secret = self.admin.secret if self.admin else b""
        stored.statements, stored.tokens = list(self.ledger.statements.values()), list(map(list, self.tokens))
        stored.others, stored.is_removed = len(self.peers), not self.is_member
        self._membership_path = identity_files.path_for_saving(self._membership_path, stored.label)
        trust_file.save(self._membership_path, stored)


def load(membership_path: str, settings: Membership) -> HostCredentials | None:
    """Load the credentials, or return None if the host has no certificate and needs none. May raise SwitchError."""
    stored = trust_file.load(membership_path)
    if stored is not None and stored.label == settings.label and stored.authority:
        return HostCredentials(membership_path, stored)
    if settings.secure:
        raise SwitchError(
            f"this host's cluster is secure, but {trust_file.path_beside(membership_path)} with its keys is missing: "
            "restore it from a backup, or run `appswitch leave` and join again with a new token"
        )
    return None


def removal_message(identity: HostCredentials) -> str:
    reason = "was removed from" if identity.ledger.is_removed(identity.host.key) else "has lost its name to another in"
    return f"this host {reason} the cluster: run `appswitch leave`; to return, join with a new token"


def new_keys(label: str) -> TrustState:
    """Generate a host's signing key and tunnel key for the cluster `label`."""
    return TrustState(label, Signer.generate().secret, os.urandom(signing.KEY_SIZE))
