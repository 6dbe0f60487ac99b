"""What happens to DNS queries that exceed the limit on those in flight."""

from unittest.mock import Mock

import dnslib

from appswitch.dns import admission
from appswitch.dns import message as dns
from appswitch.linux.events.timers import Timers
from appswitch.relay.dns.forwarding import Forwarding
from support.manual_clock import ManualClock


def test_a_program_gets_no_stand_in_for_its_own_overload(monkeypatch):
    monkeypatch.setattr(admission, "MAX_IN_FLIGHT", 1)
    monkeypatch.setattr(admission, "MAX_QUEUED", 1)
    clock = ManualClock(Timers)
    resolvers = Mock()
    stand_ins = Mock()
    forwarding = Forwarding(clock.timers, Mock(), resolvers, Mock(), Mock(), Mock(), Mock(), stand_ins, Mock(), Mock())
    asker = Mock(container=None, by_gateway=False)
    query = Mock(program_id=1, asker=asker, message=bytes(dnslib.DNSRecord.question("a.far").pack()))
    answers = []
    for _ in ("sent", "waiting", "rejected"):
        forwarding.ask(query, answers.append)
    clock.advance(3)
    assert list(map(dns.rcode, answers)) == [dns.SERVFAIL]
    assert stand_ins.fall_back.call_count == resolvers.submit.call_count == 1

    *_, on_answer, _server = resolvers.submit.call_args.args
    on_answer(b"")
    clock.advance(1)
    assert stand_ins.fall_back.call_count == resolvers.submit.call_count == 2
