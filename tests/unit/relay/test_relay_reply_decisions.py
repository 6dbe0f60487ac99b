"""A reused DNS reply equals the one that would have been built."""

import math

from hypothesis import example, given
from hypothesis import strategies as st

from appswitch.relay.dns import responder
from appswitch.relay.dns.replies import MAX_ENTRIES, DnsReplyCache
from appswitch.relay.packets import packets

CLIENT, SERVER = bytes([100, 64, 1, 1]), bytes([100, 64, 0, 53])
WORD = st.integers(0, 0xFFFF)


def exchange(port, number, question=b"question", answer=b"answer", client=CLIENT):
    query = packets.udp(client, port, SERVER, 53, number.to_bytes(2) + question)
    return query, packets.udp(SERVER, 53, client, port, number.to_bytes(2) + answer)


@given(WORD, WORD, WORD, WORD, st.binary(min_size=10, max_size=40))
@example(0, 0, 0xFFFF, 0xFFFF, b"\xff" * 11)
def test_port_id_and_checksum_are_the_new_querys(port, number, new_port, new_number, answer):
    replies = DnsReplyCache(lambda: 1)
    first, (query, expected) = exchange(port, number, answer=answer), exchange(new_port, new_number, answer=answer)
    assert replies.get("asker", first[0]) is None
    replies.put("asker", first[0], [first[1]], math.inf, is_outside=False)
    assert replies.get("asker", query).next_for(query) == expected


def test_a_reply_is_only_for_its_asker_source_question_and_version():
    version = 1
    replies = DnsReplyCache(lambda: version)
    query, reply = exchange(1, 1)
    replies.get("asker", query)
    replies.put("asker", query, [reply], math.inf, is_outside=False)
    assert replies.get("other", query) is None
    assert replies.get("asker", exchange(1, 1, client=SERVER)[0]) is None
    assert replies.get("asker", exchange(1, 1, b"Question")[0]) is None
    assert replies.get("asker", query[:9] + b"\x06" + query[10:]) is None
    assert replies.get("asker", query).next_for(query) == reply
    version = 2
    assert replies.get("asker", query) is None
    for asker in range(MAX_ENTRIES + 1):
        replies.put(asker, query, [reply], math.inf, is_outside=False)
    assert (replies.get(0, query), replies.get(1, query).next_for(query)) == (None, reply)


def test_the_kernel_can_tell_a_value_from_its_replacement():
    _, reply = exchange(1, 1)
    first, second = (responder.VALUE.unpack(responder.value(reply, bytes(8), 5.0, 0))[0] for _ in range(2))
    assert first != second
    assert max(first, second) <= 5e9
