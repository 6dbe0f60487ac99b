"""Answers a container's DNS query for a *neighbour*: another container of its network that also runs under AppSwitch.

The *filter* (`relay.dns.filtering`) keeps a query on this host unless the container's allow list has the name. But a
container may look up its neighbours without an entry in that list, by a container's name or alias, or as a Kubernetes
Service. Such a query cannot simply go to the engine's DNS server, because that passes a name that it does not know on
to the outside. So the answer comes from the table.

For example, the container `web` has a list with only `api.example.com`, and looks up `db`, its neighbour's alias. The
filter would deny that name, so `answer_filtered_name` answers with the address that the engine has given to `db`.
"""

from appswitch.dns import answers
from appswitch.dns import message as dns
from appswitch.relay.dns.query import Action, DnsParts, ProgramQuery
from appswitch.relay.program import RelayProgram
from appswitch.table.containers import neighbour_names


class NeighbourNames:
    def __init__(self, parts: DnsParts) -> None:
        self._parts = parts

    def addresses(self, asker: RelayProgram, name: str) -> list[str]:
        """Return the addresses that the container's engine gives to a name of neighbours under AppSwitch."""
        return [] if asker.container is None else neighbour_names.addresses(self._parts.table, asker.container, name)

    def answer_filtered_name(self, query: ProgramQuery) -> Action | None:
        """The DNS `Step` that answers for a neighbour, if the table has no answer and the filter denies the name."""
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

    def is_known(self, asker: RelayProgram, name: str) -> bool:
        """Return whether a name needs no entry in a container's list, because the table or a neighbour has it."""
        if asker.container is None:
            return False
        question = dns.name(name.encode().split(b".")) + dns.A.to_bytes(2) + dns.IN.to_bytes(2)
        query = dns.HEADER.pack(0, dns.RD, 1, 0, 0, 0) + question  # the header announces one question
        from_table = self._parts.views.decide(query, asker, False)
        return isinstance(from_table, answers.Reply) or bool(self.addresses(asker, name))
