"""This host's credentials in a secure cluster, loaded from and saved to its trust file.

They are its private keys and its copy of the *ledger*, the signed statements about who is a member. An *admin* host
also has the certificate authority's key and the join tokens that it has issued.

The object is the working copy, and the file changes only in `save`. A change of the authority is the exception: it is
saved first, from a draft, so that a full disk leaves both the file and the object with the former authority.

A certified host is in one of three states:

    member      The ledger lists it (`is_member`). Only then does it have `peers`.
    removed     The ledger has its removal, or gives its name to another host.
    left out    The authority was replaced while it was away (`is_left_out`), so its ledger is outdated.

`removal_message` tells the user how to return from the last two states.
"""

import os
from copy import copy

from appswitch.cluster.router.membership import Membership
from appswitch.control.errors import SwitchError
from appswitch.features.secure.files import identity_files, trust_file
from appswitch.features.secure.files.trust_file import TrustState
from appswitch.features.secure.trust import signing, succession
from appswitch.features.secure.trust.certificates import Authority, CertificateRequest, CertifiedHost
from appswitch.features.secure.trust.issued_tokens import IssuedToken
from appswitch.features.secure.trust.ledger import Ledger
from appswitch.features.secure.trust.signing import Signer, Untrusted
from appswitch.features.secure.trust.succession import Succession
from appswitch.util import formats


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
            self.successions = list(map(succession.read, stored.successions))
            host = self.ledger.host(self.signer.public) or self.ledger.authority.host(stored.certificate)
            if refused or not self._fits_together(host):
                raise ValueError
        except ValueError, TypeError:
            raise SwitchError(
                f"{trust_file.path_beside(membership_path)}, which has this host's keys, is damaged: restore it from "
                "a backup, or run `appswitch leave --force` and join again with a new token"
            ) from None
        self._last_certificate = host
        #: Whether this host has replaced the cluster's authority, and has not finished that rotation yet.
        self.is_rotating = stored.is_rotating
        #: Whether the authority was replaced without this host. Its ledger is then the former authority's.
        self.is_left_out = stored.is_left_out
        #: Set once the trust file has newer credentials, which these must not overwrite.
        self.is_replaced = False

    def _fits_together(self, host: CertifiedHost) -> bool:
        """Return whether the private keys belong to the certificates, and the tokens are well formed."""
        return (
            host.key == self.signer.public
            and host.tunnel_key == signing.tunnel_key(self.tunnel_secret)
            and (self.admin is None or self.admin.public == self.ledger.authority.key)
            and all(token.is_well_formed for token in self.tokens)
        )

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
    def host(self) -> CertifiedHost:
        """This host's certificate. Only its serial and its issuer can change."""
        self._last_certificate = self.ledger.host(self.signer.public) or self._last_certificate
        return self._last_certificate

    @property
    def is_member(self) -> bool:
        return self.ledger.is_member(self.signer.public) and not self.is_left_out

    @property
    def is_removed_for_absence(self) -> bool:
        details = self.ledger.removal_of(self.signer.public)
        return details is not None and details.is_for_absence and not self.is_left_out

    @property
    def peers(self) -> list[CertifiedHost]:
        """The other members, or none if this host was removed."""
        return (
            [host for host in self.ledger.members.values() if host.key != self.signer.public] if self.is_member else []
        )

    def require_admin(self, action: str) -> Signer:
        """Return the authority's signer. Raises Untrusted, naming `action`, if this host is not an admin."""
        if self.admin is None:
            admins = [peer.name for peer in self.peers if self.ledger.is_admin(peer.key)]
            raise Untrusted(
                f"only an admin host may {action}: run this on {' or '.join(admins[:3]) or 'one'}, or make this host "
                "an admin with `appswitch trust import FILE`"
            )
        return self.admin

    def change_authority(self, successions: list[Succession], ledger: Ledger | None, admin: Signer | None) -> None:
        """Move to the `ledger` of a new authority, or with None, note that it has left this host out.

        `admin` is its key, if this host has it. Raises SwitchError, and changes nothing, unless it can be saved.
        """
        draft = copy(self)
        draft._stored = copy(self._stored)
        draft.admin = admin
        draft.is_rotating = admin is not None
        draft.is_left_out = ledger is None
        draft.tokens = [token._replace(revoked=True) for token in self.tokens] if admin else []
        if ledger is not None:
            draft.ledger = ledger
            draft.successions = [*self.successions, *successions][-succession.MAX_SUCCESSIONS :]
        draft.save()
        self._adopt(draft)

    def _adopt(self, draft: HostCredentials) -> None:
        """Take over what `change_authority` has changed in a draft, and what saving the draft has changed."""
        self.ledger.replace_with(draft.ledger)  # in place, because other objects refer to it
        self.admin = draft.admin
        self.is_rotating = draft.is_rotating
        self.is_left_out = draft.is_left_out
        self.tokens = draft.tokens
        self.successions = draft.successions
        self._stored = draft._stored
        self._membership_path = draft._membership_path
        self._last_certificate = draft._last_certificate

    def save(self) -> None:
        """Write the trust file. Raises SwitchError on failure."""
        if self.is_replaced:
            return
        stored = self._stored
        stored.authority_secret = self.admin.secret if self.admin else b""
        stored.authority, stored.statements = self.ledger.authority.der, list(self.ledger.statements.values())
        stored.tokens = [list(token) for token in self.tokens]
        stored.certificate, stored.successions = self.host.der, [each.statement for each in self.successions]
        stored.is_rotating, stored.is_left_out = self.is_rotating, self.is_left_out
        rotating = self.ledger.rotating_admin()
        stored.rotating_admin = rotating.name if rotating and rotating.key != self.host.key else ""
        stored.format = formats.TRUST_FILES[-1]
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
    if identity.is_left_out:
        return (
            "the cluster's authority was replaced while this host was away: run `appswitch leave`, and join again "
            "with a new token"
        )
    ledger, key = identity.ledger, identity.host.key
    if (details := ledger.removal_of(key)) and details.is_for_absence:
        return f"this host was removed from the cluster ({details.reason}): to return, run `appswitch up --join TOKEN`"
    reason = "has lost its name to another in" if ledger.host(key) and not details else "was removed from"
    return f"this host {reason} the cluster: run `appswitch leave`; to return, join with a new token"


def new_keys(label: str) -> TrustState:
    """Generate a host's signing key and tunnel key for the cluster `label`."""
    return TrustState(label, Signer.generate().secret, os.urandom(signing.KEY_SIZE))
