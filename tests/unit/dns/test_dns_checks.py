"""The edges of DNS messages."""

import pytest
from dnslib import EDNS0, QTYPE, RD, RR, DNSRecord

from appswitch.dns import addresses
from appswitch.dns.message import MalformedDns, answers_query, truncated


def test_a_truncated_answer_keeps_its_opt_record_alone() -> None:
    answer = DNSRecord.question("a.test").reply()
    answer.add_answer(*RR.fromZone("a.test 5 A 192.0.2.1"))
    answer.add_ar(EDNS0(udp_len=1232))
    short = DNSRecord.parse(truncated(bytes(answer.pack())))
    assert (short.header.tc, short.rr, [record.rtype for record in short.ar]) == (1, [], [QTYPE.OPT])


@pytest.mark.parametrize("target", [b"\xc0\xff", b"\x40" + b"a" * 64 + b"\0"], ids=["past the end", "long label"])
def test_an_alias_of_a_malformed_name_grants_nothing(target: bytes) -> None:
    answer = DNSRecord.question("a.test").reply()
    answer.add_answer(RR("a.test", QTYPE.CNAME, rdata=RD(target)))
    with pytest.raises(MalformedDns):
        addresses.of_answer(bytes(answer.pack()))


def test_a_dot_inside_a_label_does_not_pass_for_a_subdomain() -> None:
    assert addresses.name_text((b"A.example", b"test\x1b")) == r"a\046example.test\027"


def test_nothing_answers_a_query_whose_question_is_cut_off() -> None:
    query = DNSRecord.question("a.test")
    assert answers_query(bytes(query.reply().pack()), bytes(query.pack()))
    assert not answers_query(bytes(query.reply().pack()), bytes(query.pack())[:-1])
