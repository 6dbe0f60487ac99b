"""Serves the request of a host that wants to join a secure cluster, and records the result in the audit log."""

import time
from collections.abc import Awaitable, Callable, Container
from contextlib import suppress

from appswitch.cluster.ring import Ring
from appswitch.features.secure.files import audit_log
from appswitch.features.secure.files.audit_log import AuditEntry
from appswitch.features.secure.router import enrollment, tls
from appswitch.features.secure.router.auditing import describe_host
from appswitch.features.secure.router.identity import HostCredentials
from appswitch.features.secure.trust import certificates, issued_tokens
from appswitch.features.secure.trust.signing import Untrusted
from appswitch.util.limits.log_limiter import LogLimiter

#: At most this many refusals in so many seconds also go to the switch's log, which strangers must not flood.
_MAX_LOGGED = 20
_LOG_PERIOD = 60.0


class Admission:
    """`apply` saves and enforces the changed ledger of members, and returns any error message."""

    def __init__(
        self, identity: HostCredentials, membership_path: str, apply: Callable[[], Awaitable[str | None]]
    ) -> None:
        self._identity = identity
        self._membership_path = membership_path
        self._apply = apply
        self._log_limiter = LogLimiter(_LOG_PERIOD, _MAX_LOGGED)

    async def serve(
        self, link: tls.TlsConnection, message: tls.Message, ring: Ring, live: Container[str]
    ) -> list[bytes]:
        """Certify the host, and return the statements for it. Raises Untrusted if it is refused."""
        ledger = self._identity.ledger
        known = set(ledger.members)
        secret = message.get("token")
        who = (
            f"token {issued_tokens.id_of(secret)}"
            if isinstance(secret, bytes)
            else "the cluster's key" * ("key" in message)
        )
        try:
            if message.get("is_other_authority"):
                raise Untrusted("its token is from another cluster, or from before `trust rotate`")
            self._check_cluster()
            enrollment.admit(self._identity, message, ring, live)
        except Untrusted as error:
            self._record_refusal(AuditEntry(audit_log.REFUSED, _name_in(message), who, link.address, str(error)))
            raise
        joined = [
            AuditEntry(audit_log.JOINED, name, who, link.address, describe_host(ledger, host))
            for name, host in ledger.members.items()
            if name not in known
        ]
        audit_log.record(self._membership_path, joined)
        if problem := await self._apply():
            raise Untrusted(f"the admin {problem}")
        return [*ledger.statements.values()]

    def _check_cluster(self) -> None:
        if admin := self._identity.ledger.rotating_admin():
            raise Untrusted(f"{admin.name} is replacing the cluster's authority: afterwards, create a new token there")

    def _record_refusal(self, entry: AuditEntry) -> None:
        is_logged = self._log_limiter.should_log(None, object(), time.monotonic())  # each refusal is its own subject
        audit_log.record(self._membership_path, [entry], quiet=not is_logged)


def _name_in(message: tls.Message) -> str:
    with suppress(Untrusted):
        if isinstance(request := message.get("request"), bytes):
            return certificates.read_request(request).name
    return "(unknown)"
