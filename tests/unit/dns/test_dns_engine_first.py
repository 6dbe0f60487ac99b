"""Whose answer a container gets: its engine's or the table's."""

import dnslib
import pytest

from appswitch.features.containers.relay import engine_first
from appswitch.features.containers.relay.engine_first import CandidateAnswers

TABLE = b"the table's"


def answer(rcode: str = "NOERROR", *records: str) -> bytes:
    reply = dnslib.DNSRecord.question("db").reply()
    reply.header.rcode = getattr(dnslib.RCODE, rcode)
    reply.add_answer(*dnslib.RR.fromZone("\n".join(records)))
    return bytes(reply.pack())


FOUND, EMPTY = answer("NOERROR", "db. 600 A 172.18.0.2"), answer()


def test_the_engines_records_win_without_waiting_for_the_sibling() -> None:
    assert CandidateAnswers(TABLE, FOUND).choose() == FOUND


@pytest.mark.parametrize("rcode", ["NXDOMAIN", "SERVFAIL", "REFUSED", "NOERROR"])
def test_the_table_answers_if_the_engine_has_neither_type(rcode: str) -> None:
    miss = answer(rcode)
    assert CandidateAnswers(TABLE, miss).choose() is None
    assert CandidateAnswers(TABLE, miss, miss).choose() == TABLE


def test_a_and_aaaa_come_from_the_same_source() -> None:
    assert CandidateAnswers(TABLE, EMPTY, FOUND).choose() == EMPTY
    assert CandidateAnswers(TABLE, None, FOUND).choose() is None


@pytest.mark.parametrize(("asked", "other"), [("A", "AAAA"), ("AAAA", "A"), ("SRV", "A"), ("CNAME", "A")])
def test_siblings(asked: str, other: str) -> None:
    sibling = engine_first.sibling(bytes(dnslib.DNSRecord.question("db", asked).pack()))
    assert dnslib.QTYPE[dnslib.DNSRecord.parse(sibling).q.qtype] == other
