"""What `appswitch policy` works out from the programs that run now. It needs no help of the switch for that."""

from __future__ import annotations

from collections.abc import Iterator
from ipaddress import IPv4Network
from itertools import islice
from typing import Any

from appswitch.cli.options import UsageError, suggestion
from appswitch.control.errors import SwitchError
from appswitch.model.address import is_link_local, pack, unpack
from appswitch.model.policy.document import owner_review, review, values
from appswitch.model.policy.document.reader import PolicyDocument
from appswitch.model.policy.document.review import PolicyQuery
from appswitch.model.policy.party import Party, outsider
from appswitch.model.policy.verdict import Policy, decide, remote_client
from appswitch.model.service import TCP
from appswitch.model.virtual_ip import DEFAULT_RANGE

Row = dict[str, Any]
#: Pairs of a program and a service that are compared: some seconds.
PAIRS_MOST = 200_000
#: In no network that a rule names.
_ANY_OUTSIDER = outsider(b"")
_OUTSIDE = "outside:"


class Inventory:
    """From the switch's answer."""

    def __init__(self, told: Row) -> None:
        self.programs = list(map(Party.from_document, told["programs"]))
        self.unanswered: list[str] = told["unanswered"]
        self._numbers = {number: Party.from_document(party) for number, party in told["numbers"].items()}
        self._services = [(Party.from_document(party), *rest) for party, *rest in told["services"]]
        # Switches that know no owners send none of these.
        self._network = IPv4Network(told.get("range", DEFAULT_RANGE))
        self._claims, self._aliases = (
            list(map(Party.from_document, told.get(key, ()))) for key in ("claims", "aliases")
        )
        self._gateways: list[str] = told.get("gateways", [])
        #: This one, then the other members.
        self.hosts: list[str] = told.get("hosts", [])

    def policy(self, document: PolicyDocument, title: str) -> Policy:
        """The document as it would be in force now."""
        policy = document.policy(title, self._network)
        return policy._replace(owners=owner_review.with_current_addresses(policy.owners, self._claims))

    def losses(self, policy: Policy) -> list[Row]:
        """The programs and gateways that claim what the policy reserves for others."""
        parties = dict.fromkeys((*self.programs, *self._claims, *self._aliases))
        rows = [
            {"program": _label(party), "host": party.host, "reason": denial.rule}
            for party, denial in owner_review.denied_claims(policy.owners, parties)
        ]
        refusals = ((host, policy.owners.gateway_refusal(host)) for host in self._gateways)
        return rows + [{"program": None, "host": host, "reason": reason} for host, reason in refusals if reason]

    def changes(self, old: Policy | None, new: Policy) -> tuple[list[Row], bool]:
        """And whether all pairs were compared."""
        questions = self._questions()
        rows = [
            _row(question)
            | {"before": before.outcome, "after": after.outcome, "rule": after.rule, "line": after.line or None}
            for question, before, after in review.changes(old, new, islice(questions, PAIRS_MOST))
        ]
        return list({tuple(row.values()): row for row in rows}.values()), next(questions, None) is None

    def _questions(self) -> Iterator[PolicyQuery]:
        for client in (*self.programs, _ANY_OUTSIDER):
            for server, port, protocol, own_only in self._services:
                if not (client.groups_only and server.groups_only) and (
                    not own_only or client.address == server.address
                ):
                    yield PolicyQuery(_as_client(client), server, port, protocol)
            if not client.outside and not client.groups_only:
                yield PolicyQuery(client, _ANY_OUTSIDER, 0, TCP)

    def test(self, policy: Policy | None, client: str, target: str) -> list[Row]:
        """A row for each pair of programs that the words mean. UsageError, SwitchError."""
        server, port, protocol = _target(target)
        rows = []
        servers = self._find(server)
        listening = {party for party, *at, _ in self._services if at == [port, protocol]}
        for one in self._find(client):
            for other in [each for each in servers if each in listening] or servers:
                known = any(not each.groups_only and not each.outside for each in (one, other)) or one.outside
                verdict = decide(policy if known else None, _as_client(one), other, port, protocol)
                found = {"decision": verdict.outcome, "rule": verdict.rule, "line": verdict.line or None}
                rows.append(_row(PolicyQuery(one, other, port, protocol)) | {"hosts": [one.host, other.host]} | found)
        return rows

    def _find(self, word: str) -> list[Party]:
        if word in self._numbers:
            return [self._numbers[word]]
        try:
            address = pack(word.removeprefix(_OUTSIDE).strip("[]"))
        except ValueError:
            name = word.lower().removesuffix(".appswitch")
            exact = [party for party in self.programs if name and name in (party.name, party.label)]
            if found := exact or [party for party in self.programs if name and name in party.names]:
                return found
            hint = suggestion(
                word, [text for party in self.programs if party.name for text in (party.name, party.label)]
            )
            raise SwitchError(f"no program {word!r} runs now{hint}: use a [[test]] to ask about others") from None
        known = () if word.startswith(_OUTSIDE) else dict.fromkeys([*self.programs, *self._numbers.values()])
        return [party for party in known if party.address == address] or [outsider(address)]


def pair(row: Row) -> str:
    port = f":{row['port']}" if row["port"] else ""
    server = f"[{row['server']}]" if ":" in row["server"] else row["server"]
    return f"{row['client']} → {server}{port}{'/udp' * (row['protocol'] == 'udp')}"


def _target(text: str) -> tuple[str, int, int]:
    server, _, rest = text.rpartition(":")
    digits, _, protocol = rest.partition("/")
    try:
        port, last = values.ports(digits)
        if server and port == last:
            return server, port, values.protocol(protocol or "tcp")
    except ValueError:
        pass
    raise UsageError(f"write the service as NAME:PORT or NAME:PORT/udp, not as {text!r}")


def _as_client(party: Party) -> Party:
    """A host that knows groups only tells less of its clients than of its servers."""
    return (
        remote_client(None, party.address, party.tags, party.address) if party.groups_only and party.address else party
    )


def _row(question: PolicyQuery) -> Row:
    client, server, port, protocol = question
    names = {
        "client": "(outside, if published)" if client == _ANY_OUTSIDER else _label(client),
        "server": _label(server),
    }
    return names | {"port": port or None, "protocol": "tcp" if protocol == TCP else "udp"}


def _label(party: Party) -> str:
    if party.outside:
        return f"(outside) {unpack(party.address)}" if party.address else "(outside)"
    if not party.name and party.address and is_link_local(party.address):
        return f"({', '.join(['no name', f'user {party.user or party.uid}', *map('='.join, party.tags)])})"
    return party.label
