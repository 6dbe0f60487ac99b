"""How a host gets its certificate from an admin: with a token, or with the cluster's key while it is converted."""

from __future__ import annotations

import asyncio
import hmac
import os
import time
from collections.abc import Container

from appswitch.cluster import keys
from appswitch.cluster.ring import Ring
from appswitch.control.errors import SwitchError
from appswitch.switch import trust_file
from appswitch.switch.router.secure import tls
from appswitch.switch.router.secure.identity import Identity
from appswitch.switch.settings.parsers import host_name
from appswitch.switch.trust_file import TrustState
from appswitch.trust import certificates, issued_tokens, signing
from appswitch.trust.ledger import ENFORCED
from appswitch.trust.signing import Signer, Untrusted

#: Seconds.
TIMEOUT = 6.0


def proof_of(cluster_secret: bytes) -> bytes:
    return keys.derive(cluster_secret, b"appswitch enrollment 1")


async def enroll(
    memory: str, stored: TrustState, name: str, admin: tuple[str, int], pin: bytes, proof: dict[str, bytes]
) -> tuple[Identity, Ring]:
    """The keys are saved first, so that a repeated attempt costs no second use of the token. Raises SwitchError."""
    trust_file.save(memory, stored)
    request = certificates.make_request(Signer(stored.secret), name, signing.tunnel_key(stored.tunnel_secret))
    try:
        async with asyncio.timeout(TIMEOUT), tls.to_authority(admin, pin) as link:
            reply = await link.ask({"op": "enroll", "request": request, **proof})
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
    identity = Identity(memory, stored)
    identity.save()
    return identity, ring


def admit(identity: Identity, message: tls.Message, ring: Ring, gossiping: Container[str]) -> None:
    """Add the host's certificate to the ledger. `gossiping`: the live members' names. Raises Untrusted."""
    ledger, admin = identity.ledger, identity.admin
    if admin is None or not identity.is_member or not isinstance(message.get("request"), bytes):
        raise Untrusted("this host is not an admin of the cluster")
    request = certificates.read_request(message["request"])
    try:
        host_name(request.name)
    except SwitchError as error:
        raise Untrusted(str(error)) from None
    before, token = ledger.host(request.key), None
    match message:
        case {"token": bytes(secret)}:
            burned, again = ledger.burned_tokens(), before is not None
            token = issued_tokens.admitting(identity.tokens, secret, request.name, time.time(), burned, again=again)
        case {"key": bytes(proof)} if ledger.stage < ENFORCED and request.name in gossiping:
            if not any(hmac.compare_digest(proof, proof_of(secret)) for secret in ring.secrets):
                raise Untrusted("this host does not have the cluster's key")
        case _:
            raise Untrusted("the cluster admits hosts only by a token: create one with `appswitch token`")
    if before is not None:
        if not ledger.is_member(before.key) or before[:3] != request:
            raise Untrusted(f"this host was certified as {before.name} before: run `appswitch leave`, then join again")
        return
    ledger.add(ledger.certificate(admin, request, token.id if token else ""))
    identity.tokens = [one._replace(uses=one.uses + 1) if one is token else one for one in identity.tokens]
