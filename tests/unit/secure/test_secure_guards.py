"""What a host refuses while the authority changes or former hosts are dropped, and whom it accepts as a TLS server."""

import asyncio
import socket
from types import SimpleNamespace

import pytest

from appswitch.cli.commands import trust
from appswitch.cluster.ring import Ring
from appswitch.control.errors import SwitchError
from appswitch.control.requests import ManageTrust
from appswitch.features.secure.router import tls
from appswitch.features.secure.router.admission import Admission
from appswitch.features.secure.router.commands import Commands
from appswitch.features.secure.router.identity import HostCredentials, load, new_keys, removal_message
from appswitch.features.secure.supervisor import policy_signatures
from appswitch.features.secure.trust import statements
from appswitch.features.secure.trust.certificates import CertificateRequest
from appswitch.features.secure.trust.ledger import ENFORCED
from appswitch.features.secure.trust.signing import Signer, Untrusted
from appswitch.features.secure.trust.statements import Checkpoint, HostEndpoint, RotationProposal


def admin_with_member(path):
    identity, other = HostCredentials.create_authority(str(path), new_keys("test"), "a"), Signer.generate()
    identity.ledger.add(statements.stage_statement(identity.admin, ENFORCED))
    for name, key in (("b", other.public), ("c", Signer.generate().public)):
        identity.ledger.add(identity.ledger.certificate(identity.admin, CertificateRequest(name, key, key), ""))
    return identity, other


def join(identity, path, **message):
    link = SimpleNamespace(address="192.0.2.1")
    asyncio.run(Admission(identity, str(path), None).serve(link, message, Ring.initial(bytes(32)), ()))


def test_enforce_spreads_the_members_before_it_blames_a_tunnel(monkeypatch):
    actions = []

    def ask(_, request):
        actions.append(request.action)
        return {"obstacles": [] if "spread" in actions else ["the tunnel from c to b is down"]}

    monkeypatch.setattr(trust, "ask_own", ask)
    monkeypatch.setattr(trust, "_RETRY_INTERVAL", 0)
    assert trust._check_readiness(None) == {"obstacles": []}
    assert actions == ["check", "spread", "check"]


def test_an_admin_decides_nothing_while_another_replaces_the_authority(tmp_path):
    identity, other = admin_with_member(path := tmp_path / "cluster")
    proposal = RotationProposal(1, other.public, identity.ledger.authority.der)
    identity.ledger.add(statements.proposal_statement(identity.admin, proposal))
    commands = Commands(SimpleNamespace(identity=identity, ledger=identity.ledger), "test", "", str(path), None)
    for request in (ManageTrust(action="token"), ManageTrust(action="remove", name="c")):
        with pytest.raises(SwitchError, match="b is replacing"):
            asyncio.run(commands.answer(request, "root", ("192.0.2.2", 7942), []))
    with pytest.raises(Untrusted, match="b is replacing"):
        join(identity, path)
    identity.save()
    assert policy_signatures.rotating_admin(str(path)) == "b"


def test_after_a_checkpoint_a_dropped_host_knows_why(tmp_path):
    identity, _ = admin_with_member(path := tmp_path / "cluster")
    identity.ledger.add(statements.checkpoint_statement(identity.admin, Checkpoint(b"", 2, frozenset())))
    identity.save()
    assert "was removed" in removal_message(load(str(path), SimpleNamespace(label="test")))


def test_a_server_must_have_the_key_of_the_member(tmp_path):
    (identity, other), (stranger, _) = admin_with_member(tmp_path), admin_with_member(tmp_path)

    async def connect(listener):
        serving = asyncio.create_task(tls.TlsTransport(stranger, lambda link: link.receive()).accept(listener))
        async with tls.TlsTransport(identity, None).connect(identity.ledger.members["b"]):
            serving.cancel()

    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.setblocking(False)
        endpoint = HostEndpoint("127.0.0.1", listener.getsockname()[1] - 1, b"", False)
        identity.ledger.add(identity.ledger.endpoint_statement(other, endpoint))
        with pytest.raises(Untrusted, match="another member"):
            asyncio.run(connect(listener))
