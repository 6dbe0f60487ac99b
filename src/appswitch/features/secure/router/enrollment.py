"""Enrollment: a host gets its certificate from an admin, which is a host with the certificate authority's key.

The host authenticates with a join token or, while an existing cluster is converted to a secure one, with the cluster's
shared key. `enroll` is the client side, and `admit` the admin's side.
"""

import asyncio
import hmac
import os
import time
from collections.abc import Container

from appswitch.cluster import keys
from appswitch.cluster.ring import Ring
from appswitch.control.errors import SwitchError
from appswitch.features.secure.files import trust_file
from appswitch.features.secure.files.trust_file import TrustState
from appswitch.features.secure.router import tls
from appswitch.features.secure.router.identity import HostCredentials
from appswitch.features.secure.trust import certificates, issued_tokens, signing
from appswitch.features.secure.trust.ledger import ENFORCED
from appswitch.features.secure.trust.signing import Signer, Untrusted
from appswitch.model.cluster import host_release
from appswitch.switch.settings.parsers import host_name
from appswitch.util import previous_release, release

#: Seconds for the whole exchange with the admin.
TIMEOUT = 6.0


def proof_of(cluster_secret: bytes) -> bytes:
    """Derive the value with which a host proves that it knows the cluster's key."""
    return keys.derive(cluster_secret, b"appswitch enrollment 1")


async def enroll(
    membership_path: str, stored: TrustState, name: str, admin: tuple[str, int], pin: bytes, proof: dict[str, bytes]
) -> tuple[HostCredentials, Ring]:
    """Request and save a certificate. Return it with the cluster's key ring. Raises SwitchError on failure.

    `pin` is the hash of the authority's certificate. `stored` has the host's keys, which are saved first, so that a
    retry does not cost a second use of the token.
    """
    trust_file.save(membership_path, stored)
    request = certificates.make_request(Signer(stored.secret), name, signing.tunnel_key(stored.tunnel_secret))
    try:
        async with asyncio.timeout(TIMEOUT), tls.connect_to_authority(admin, pin) as link:
            message = {"op": "enroll", "request": request, "release": release.NUMBER, **proof}
            reply = await link.ask(message | previous_release.ENROLLMENT_FIELDS)
            stored.authority, stored.statements = link.certificate, tls.byte_strings(reply, "statements")
            ring = Ring.of(reply.get("ring"))
    except (OSError, EOFError) as error:
        reason = os.strerror(error.errno) if isinstance(error, ConnectionError) and error.errno else "no answer"
        raise SwitchError(
            f"cannot reach the admin host at {admin[0]}, TCP port {admin[1]} ({reason}): check that its switch is up, "
            "and that the firewall allows TCP and UDP to that port"
        ) from None
    except ValueError as error:
        raise SwitchError(f"this host cannot join at {admin[0]}: {error}") from None
    identity = HostCredentials(membership_path, stored)
    identity.save()
    return identity, ring


def admit(identity: HostCredentials, message: tls.Message, ring: Ring, live_names: Container[str]) -> None:
    """Authenticate an enrollment request, and add the host's certificate to the ledger of members.

    `live_names` are the members that gossip sees alive. Raises Untrusted if the request is refused.
    """
    ledger, admin = identity.ledger, identity.admin
    if admin is None or not identity.is_member or not isinstance(message.get("request"), bytes):
        raise Untrusted("this host is not an admin of the cluster")
    request = certificates.read_request(message["request"])
    try:
        host_name(request.name)
    except SwitchError as error:
        raise Untrusted(str(error)) from None
    number = message.get("release")
    if not isinstance(number, int):
        number = previous_release.number_of_enrollment(message)
    if not release.is_compatible(number):
        raise Untrusted(host_release.join_refusal(request.name, number))
    existing, token = ledger.host(request.key), None
    match message:
        case {"token": bytes(secret)}:
            burned, is_retry = ledger.burned_tokens(), existing is not None
            token = issued_tokens.admitting_token(
                identity.tokens, secret, request.name, time.time(), burned, is_retry=is_retry
            )
        case {"key": bytes(proof)} if ledger.stage < ENFORCED and request.name in live_names:
            if not any(hmac.compare_digest(proof, proof_of(secret)) for secret in ring.secrets):
                raise Untrusted("this host does not have the cluster's key")
        case _:
            raise Untrusted("the cluster admits hosts only by a token: create one with `appswitch token`")
    if existing is not None:
        if not ledger.is_member(existing.key) or existing[:3] != request:  # the name and both keys
            raise Untrusted(
                f"this host was certified as {existing.name} before: run `appswitch leave`, then join again"
            )
        return
    id_, absence = (token.id, token.absence) if token else ("", 0)
    issuer = certificates.issuer_id(identity.host.key)
    ledger.add(ledger.certificate(admin, request, id_, issuer=issuer, absence=absence, now=time.time()))
    identity.tokens = [
        issued._replace(uses=issued.uses + 1) if issued is token else issued for issued in identity.tokens
    ]
