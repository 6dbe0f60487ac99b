"""Answers a container's query for a neighbour under AppSwitch, if the filter keeps the query from the engine.

Such a neighbour needs no entry, under any of its names: a container's name or alias, or a Kubernetes Service. But the
engine's DNS server would pass a name that it does not know on to the outside, so the answer comes from the table.
"""

from appswitch.dns import answers
from appswitch.dns import message as dns
from appswitch.relay.dns.query import Action, DnsParts, ProgramQuery
from appswitch.relay.program import RelayProgram
from appswitch.table.containers import neighbour_names


class NeighbourNames:
    def __init__(self, parts: DnsParts) -> None:
        self._parts = parts
        parts.filter.exempt(self._is_known)

    def addresses(self, asker: RelayProgram, name: str) -> list[str]:
        """Return the addresses that the container's engine gives to a name of neighbours under AppSwitch."""
        return [] if asker.container is None else neighbour_names.addresses(self._parts.table, asker.container, name)

    def answer_filtered_name(self, query: ProgramQuery) -> Action | None:
        """Take a query that neither the table answers nor the filter lets out, if it is a neighbour's. A `Step`."""
        asker = query.asker
        if asker is None or asker.container is None or not isinstance(query.from_table, answers.Forward):
            return None
        return None if self._parts.filter.denial(asker, query.name) is None else self.answer(query)

    def answer(self, query: ProgramQuery) -> Action | None:
        """Return the action that answers a query with the addresses of neighbours, or None if none has the name."""
        assert query.asker is not None
        if not (found := self.addresses(query.asker, query.name)):
            return None
        message = answers.with_addresses(query.message, found, over_tcp=query.over_tcp)

        def reply() -> None:
            self._parts.stats.add("dns_answered")
            self._parts.upstream.delivery(query)(message)

        return reply

    def _is_known(self, asker: RelayProgram, name: str) -> bool:
        """Return whether a container resolves a name without an entry, as a neighbour's or by the table."""
        if asker.container is None:
            return False
        question = dns.name(name.encode().split(b".")) + dns.A.to_bytes(2) + dns.IN.to_bytes(2)
        from_table = self._parts.views.decide(dns.HEADER.pack(0, dns.RD, 1, 0, 0, 0) + question, asker, False)
        return isinstance(from_table, answers.Reply) or bool(self.addresses(asker, name))
