"""The interface through which a secure cluster signs, verifies and audits the versions of the policy.

The store (store.py) decides when a signature is needed: whenever the service table names a certificate authority. A
*proof* is that authority's signature of one version.
"""

from appswitch.cluster.router import membership
from appswitch.control.errors import SwitchError
from appswitch.model.policy.versions import Version
from appswitch.table.store import Table


class PolicySecurity:
    """The implementation for a single host, or a cluster with a shared key. It makes no proof and accepts none."""

    def __init__(self, membership_path: str) -> None:
        self._membership_path = membership_path

    def check_supported(self, table: Table) -> None:
        """Raise SwitchError if this host's policies need proofs that this class cannot check.

        This is called before any version is applied here, or adopted from another host.
        """
        saved = membership.load(self._membership_path)
        if table.trust.authority() is not None or (saved is not None and saved.needs_certificate):
            raise SwitchError(membership.SECURE_UNSUPPORTED)

    def admin_secret(self) -> bytes:
        """Return the authority's secret key, or b"" unless this host is an admin. May raise SwitchError."""
        return b""

    def rotating_admin(self) -> str:
        """Return the name of another admin that is replacing the authority, or "". Called before `policy apply`."""
        return ""

    def sign(self, secret: bytes, id_: str, packed: bytes) -> bytes:
        """Return the proof of a version. This is called only with the result of `admin_secret`, if there is one."""
        raise SwitchError(membership.SECURE_UNSUPPORTED)

    def verify(self, authority: bytes, id_: str, proof: bytes) -> bool:
        """Return whether the authority with this public key has made the proof. Called for each announced version."""
        return False

    def covers(self, proof: bytes | None, packed: bytes) -> bool:
        """Return whether a verified proof is of this content. This is called before a version is kept."""
        return False

    def on_enforced(self, version: Version) -> None:
        """Record that a version has come into force in a secure cluster."""
