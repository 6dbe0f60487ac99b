"""An admin host of a secure cluster, in the test's own process."""

import asyncio
from unittest.mock import AsyncMock, Mock

from appswitch.control.requests import ManageTrust
from appswitch.features.secure.router.commands import Commands
from appswitch.features.secure.router.identity import HostCredentials, new_keys
from appswitch.features.secure.router.rotation import AuthorityRotation
from appswitch.features.secure.trust import statements
from appswitch.features.secure.trust.certificates import CertificateRequest
from appswitch.features.secure.trust.signing import Signer
from appswitch.features.secure.trust.statements import RotationProposal


class Admin:
    """Host "a", with real credentials and a real ledger that has the member "b". Its tunnel and syncs are mocks."""

    def __init__(self, folder, table):
        self.path = str(folder / "cluster")
        self.identity = HostCredentials.create_authority(self.path, new_keys("test"), "a")
        self.ledger, self.signer = self.identity.ledger, self.identity.admin
        self.other_key = self.certify("b")
        self.identity.save()
        self.member = AsyncMock(identity=self.identity, ledger=self.ledger)
        self.member.apply.return_value = None
        self.member.exchange.sync_all.return_value = {}
        router = Mock(spawn=lambda coroutine: coroutine.close(), live_names=set)
        self._commands = Commands(
            self.member, "test", "", self.path, AuthorityRotation(self.member, "test", table, router)
        )

    def certify(self, name):
        key = Signer.generate().public
        self.ledger.add(self.ledger.certificate(self.signer, CertificateRequest(name, key, key), ""))
        return key

    def hear_of_a_rival(self):
        proposal = RotationProposal(9, self.other_key, self.ledger.authority.der)
        self.ledger.add(statements.proposal_statement(self.signer, proposal))

    def during_the_next_sync(self, event):
        def sync_all(*_):
            event()
            return {}

        self.member.exchange.sync_all.side_effect = sync_all

    def run(self, action, address="192.0.2.1", **fields):
        return asyncio.run(self._commands.answer(ManageTrust(action=action, **fields), "root", (address, 7942), []))
