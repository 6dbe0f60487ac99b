"""Evaluates policies against the running programs, for `appswitch policy check`, `apply` and `test`.

The switch only supplies the inventory; the decisions are made here. A `Party` is a client or server as a policy sees
it.
"""

from collections.abc import Iterator
from contextlib import suppress
from ipaddress import IPv4Network
from itertools import chain, islice

from appswitch.cli.output.formatting import Row
from appswitch.cli.parsing.options import UsageError, suggestion
from appswitch.control.errors import SwitchError
from appswitch.model import domains
from appswitch.model.address import is_link_local, pack, unpack
from appswitch.model.policy.document import owner_review, review, values
from appswitch.model.policy.document.reader import PolicyDocument
from appswitch.model.policy.document.review import PolicyQuery
from appswitch.model.policy.party import Party, outsider
from appswitch.model.policy.verdict import Policy, decide
from appswitch.model.service import TCP

#: The limit on the program and service pairs that are compared. This many take a few seconds.
MAX_PAIRS = 200_000
#: An outside peer whose address is in none of the networks that rules name.
_ANY_OUTSIDER = outsider(b"")
_OUTSIDE_PREFIX = "outside:"


class Inventory:
    """The cluster's programs, services and hosts, from the switch's reply to the `inventory` action."""

    def __init__(self, reply: Row) -> None:
        self.programs = list(map(Party.from_document, reply["programs"]))
        self.unanswered: list[str] = reply["unanswered"]
        self._by_id = {number: Party.from_document(party) for number, party in reply["numbers"].items()}
        # Each service is (server, port, protocol, whether only clients with the server's address may connect).
        self._services = [
            (Party.from_document(party), port, protocol, own_address_only)
            for party, port, protocol, own_address_only in reply["services"]
        ]
        self._network = IPv4Network(reply["range"])
        # `_claims` has a party for each name that a program holds, and `_aliases` for each other name of a container.
        self._claims = list(map(Party.from_document, reply["claims"]))
        self._aliases = list(map(Party.from_document, reply["aliases"]))
        self._gateways: list[str] = reply["gateways"]
        #: This host, followed by the other members.
        self.hosts: list[str] = reply["hosts"]

    def policy(self, document: PolicyDocument, title: str) -> Policy:
        """Compile a document into the policy that would be in force if it were applied now."""
        policy = document.policy(title, self._network)
        return policy._replace(owners=owner_review.with_current_addresses(policy.owners, self._claims))

    def losses(self, policy: Policy) -> list[Row]:
        """Return the programs and gateways that claim a name, address, tag or role reserved for others."""
        parties = dict.fromkeys((*self.programs, *self._claims, *self._aliases))
        rows = [
            {"program": _label(party), "host": party.host, "reason": denial.rule}
            for party, denial in owner_review.denied_claims(policy.owners, parties)
        ]
        refusals = ((host, policy.owners.gateway_refusal(host)) for host in self._gateways)
        return rows + [{"program": None, "host": host, "reason": reason} for host, reason in refusals if reason]

    def changes(self, old: Policy | None, new: Policy) -> tuple[list[Row], bool]:
        """Return the connections whose verdict differs between two policies, and whether all pairs were compared."""
        queries = chain(self._possible_connections(), self._connections_to_domains(old, new))
        rows = [
            _row(query)
            | {"before": before.outcome, "after": after.outcome, "rule": after.rule, "line": after.line or None}
            for query, before, after in review.changes(old, new, islice(queries, MAX_PAIRS))
        ]
        distinct = {tuple(row.values()): row for row in rows}
        return list(distinct.values()), next(queries, None) is None

    def _possible_connections(self) -> Iterator[PolicyQuery]:
        """Yield every possible connection: from each client to each service, and to the outside."""
        for client in (*self.programs, _ANY_OUTSIDER):
            for server, port, protocol, own_address_only in self._services:
                if not own_address_only or client.address == server.address:
                    yield PolicyQuery(client, server, port, protocol)
            if not client.outside:
                yield PolicyQuery(client, _ANY_OUTSIDER, 0, TCP)

    def _connections_to_domains(self, *policies: Policy | None) -> Iterator[PolicyQuery]:
        """Yield a connection from each client to each domain that a rule names, at the rule's first port."""
        targets = dict.fromkeys(
            (outsider(b"", (pattern,)), next((first for first, _last in rule.ports), 0), rule.protocol or TCP)
            for policy in policies
            if policy is not None and policy.rules.has_domains
            for rule in policy.rules
            for pattern in rule.server.domains
        )
        for client in self.programs:
            yield from (PolicyQuery(client, *target) for target in targets)

    def test(self, policy: Policy | None, client: str, target: str) -> list[Row]:
        """Return the verdict for each pair of programs that the arguments name. Raises UsageError or SwitchError."""
        server, port, protocol = _parse_target(target)
        rows = []
        servers = self._find(server)
        listening = {party for party, *endpoint, _ in self._services if endpoint == [port, protocol]}
        for source in self._find(client):
            for destination in [each for each in servers if each in listening] or servers:
                verdict = decide(policy, source, destination, port, protocol)
                row = _row(PolicyQuery(source, destination, port, protocol))
                row["hosts"] = [source.host, destination.host]
                rows.append(row | {"decision": verdict.outcome, "rule": verdict.rule, "line": verdict.line or None})
        return rows

    def _find(self, reference: str) -> list[Party]:
        """Return the parties that a program ID, address or name refers to. Raises SwitchError for an unknown name."""
        if reference in self._by_id:
            return [self._by_id[reference]]
        try:
            address = pack(reference.removeprefix(_OUTSIDE_PREFIX).strip("[]"))
        except ValueError:
            if reference.startswith(_OUTSIDE_PREFIX):
                return [outsider(b"", (_parse_domain(reference.removeprefix(_OUTSIDE_PREFIX)),))]
            name = reference.lower().removesuffix(".appswitch")
            exact = [party for party in self.programs if name and name in (party.name, party.label)]
            if matches := exact or [party for party in self.programs if name and name in party.names]:
                return matches
            known = [text for party in self.programs if party.name for text in (party.name, party.label)]
            hint = suggestion(reference, known)
            if "." in name and not hint:
                hint = f" (for a domain, write {_OUTSIDE_PREFIX}{reference[:80]})"
            raise SwitchError(f"no program {reference!r} runs now{hint}: use a [[test]] to ask about others") from None
        if reference.startswith(_OUTSIDE_PREFIX):
            return [outsider(address)]
        programs = dict.fromkeys([*self.programs, *self._by_id.values()])
        return [party for party in programs if party.address == address] or [outsider(address)]


def format_pair(row: Row) -> str:
    """Format a connection as `client → server:port`."""
    port = f":{row['port']}" if row["port"] else ""
    server = f"[{row['server']}]" if ":" in row["server"] else row["server"]
    return f"{row['client']} → {server}{port}{'/udp' * (row['protocol'] == 'udp')}"


def _parse_target(text: str) -> tuple[str, int, int]:
    """Parse NAME:PORT[/udp] into the name, port and protocol. Raises UsageError if it is malformed."""
    server, _, rest = text.rpartition(":")
    digits, _, protocol = rest.partition("/")
    with suppress(ValueError):
        port, last = values.ports(digits)
        if server and port == last:
            return server, port, values.protocol(protocol or "tcp")
    raise UsageError(f"write the service as NAME:PORT or NAME:PORT/udp, not as {text!r}")


def _parse_domain(text: str) -> str:
    try:
        name = values.domain(text)
    except ValueError as error:
        raise UsageError(str(error)) from None
    if name.startswith(domains.WILDCARD):
        raise UsageError(f"ask about one name, such as www{name[1:]}, not about a pattern")
    return name


def _row(query: PolicyQuery) -> Row:
    client, server, port, protocol = query
    return {
        "client": "(outside, if published)" if client == _ANY_OUTSIDER else _label(client),
        "server": _label(server),
        "port": port or None,
        "protocol": "tcp" if protocol == TCP else "udp",
    }


def _label(party: Party) -> str:
    if party.domains:
        return f"(outside) {party.domains[0]}"
    if party.outside:
        return f"(outside) {unpack(party.address)}" if party.address else "(outside)"
    if not party.name and party.address and is_link_local(party.address):
        return f"({', '.join(['no name', f'user {party.user or party.uid}', *map('='.join, party.tags)])})"
    return party.label
