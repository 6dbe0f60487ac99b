"""Describes users, hosts and the changes of the ledger of members for the audit log."""

from collections.abc import Iterable, Iterator

from appswitch.features.secure.files import audit_log
from appswitch.features.secure.files.audit_log import AuditEntry
from appswitch.features.secure.router.identity import HostCredentials
from appswitch.features.secure.trust.certificates import CertifiedHost, issuer_id
from appswitch.features.secure.trust.ledger import Ledger
from appswitch.features.secure.trust.signing import fingerprint
from appswitch.linux.process import procfs
from appswitch.switch.policy import users


def describe_caller(caller: object) -> str:
    """Name the user of a command, given its [uid, pid], with the user who logged in if `sudo` was used. May block."""
    match caller:
        case [int(uid), int(pid)]:
            name = users.name_of(uid) or str(uid)
            login = procfs.login_uid(pid)
            return name if login is None or login == uid else f"{users.name_of(login) or login} as {name}"
    return ""


def describe_host(ledger: Ledger, host: CertifiedHost) -> str:
    issuers = (admin.name for admin in ledger.members.values() if issuer_id(admin.key) == host.issuer)
    parts = [f"admitted at {name}" for name in issuers] + ["ephemeral"] * bool(host.absence)
    return ", ".join([*parts, f"fingerprint {fingerprint(host.key)}"])


def changes(identity: HostCredentials, previous: Iterable[CertifiedHost], previous_pin: bytes) -> Iterator[AuditEntry]:
    """Yield the changes since the members were `previous`, under the authority `previous_pin`.

    Joins at this host are left out, because their admission has recorded them.
    """
    ledger = identity.ledger
    before = {host.key: host for host in previous}
    successions = identity.successions if ledger.authority.pin != previous_pin else []
    for succession in successions[-1:]:
        name = fingerprint(succession.authority.der)
        yield AuditEntry(audit_log.REPLACED, name, succession.user, succession.host, "all earlier tokens are invalid")
    for key, host in before.items():
        if ledger.is_member(key):
            continue
        if details := ledger.removal_of(key):
            token = host.token and f"token {host.token} is {'kept' if details.keeps_token else 'revoked'}"
            source = details.host or ("" if details.reason == "" else host.name)
            yield AuditEntry(audit_log.REMOVED, host.name, details.user, source, details.reason or token)
        elif successions:
            last = successions[-1]
            yield AuditEntry(audit_log.REMOVED, host.name, last.user, last.host, "it is not under the new authority")
        else:
            reason = "it has lost its name to another" if ledger.host(key) else "while this host was away"
            yield AuditEntry(audit_log.REMOVED, host.name, detail=reason)
    for host in ledger.members.values():
        if host.key not in before and host.issuer != issuer_id(identity.host.key):
            endpoint = ledger.endpoint(host.key)
            who = host.token and f"token {host.token}"
            yield AuditEntry(
                audit_log.JOINED, host.name, who, endpoint.address if endpoint else "", describe_host(ledger, host)
            )
