"""The edges of DNS messages."""

from dnslib import EDNS0, QTYPE, RR, DNSRecord

from appswitch.dns.message import truncated


def test_a_truncated_answer_keeps_its_opt_record_alone() -> None:
    answer = DNSRecord.question("a.test").reply()
    answer.add_answer(*RR.fromZone("a.test 5 A 192.0.2.1"))
    answer.add_ar(EDNS0(udp_len=1232))
    short = DNSRecord.parse(truncated(bytes(answer.pack())))
    assert (short.header.tc, short.rr, [record.rtype for record in short.ar]) == (1, [], [QTYPE.OPT])
