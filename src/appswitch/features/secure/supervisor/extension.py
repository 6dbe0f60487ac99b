"""Attaches secure clusters to the supervisor. Importing this loads neither cryptography nor asyncio."""

from appswitch.cluster.router.extension import ClusterSecurity
from appswitch.features.secure.files import audit_log, identity_files, trust_file
from appswitch.features.secure.supervisor import policy_signatures
from appswitch.model.policy.versions import Version
from appswitch.switch.certificate_hooks import CertificateHooks
from appswitch.switch.policy.extension import PolicySecurity
from appswitch.table.store import Table
lazy from appswitch.features.secure.router.extension import CertificateSecurity


def load_cluster_security() -> type[ClusterSecurity]:
    """Import the router's part of the feature. This runs in the router, which alone needs it."""

    return CertificateSecurity


class HostCertificate(CertificateHooks):
    """A host's keys and certificate, which are in the trust file."""

    def commit_join(self) -> None:
        identity_files.commit(self._membership_path)

    def discard_join(self) -> None:
        identity_files.discard_join(self._membership_path)

    def check_removable(self) -> None:
        trust_file.check_removable(self._membership_path)

    def advice_on_leaving(self) -> str:
        return identity_files.advice_on_leaving(self._membership_path)

    def remove(self) -> bool:
        return identity_files.remove(self._membership_path)

    def remove_tunnel(self) -> None:
        trust_file.remove_tunnel(self._membership_path)


class SignedPolicies(PolicySecurity):
    """Signs policy versions with the authority's key from the trust file, and records them in the audit log."""

    def check_supported(self, table: Table) -> None:
        """Accept every kind of cluster."""

    def admin_secret(self) -> bytes:
        return policy_signatures.admin_secret(self._membership_path)

    def rotating_admin(self) -> str:
        return policy_signatures.rotating_admin(self._membership_path)

    def sign(self, secret: bytes, id_: str, packed: bytes) -> bytes:
        return policy_signatures.prove(secret, id_, packed)

    def verify(self, authority: bytes, id_: str, proof: bytes) -> bool:
        return policy_signatures.is_valid(authority, id_, proof)

    def covers(self, proof: bytes | None, packed: bytes) -> bool:
        return policy_signatures.covers(proof, packed)

    def on_enforced(self, version: Version) -> None:
        entry = audit_log.AuditEntry(audit_log.POLICY_APPLIED, version.title, version.user, version.host, version.note)
        audit_log.record(self._membership_path, [entry])
