"""A retransmitted DNS query joins the original, while that is open."""

from appswitch.relay.dns.retransmissions import MAX_COPIES, Retransmissions


def test_each_copy_gets_the_answer_and_their_number_is_limited():
    retransmissions = Retransmissions()
    answers = []
    deliver = retransmissions.add("query", answers.append)
    assert not retransmissions.join("another")
    assert [retransmissions.join("query") for _ in range(MAX_COPIES)] == [True] * (MAX_COPIES - 1) + [False]
    deliver(b"answer")
    assert answers == [b"answer"] * MAX_COPIES
    assert not retransmissions.join("query")


def test_a_query_that_was_dropped_without_an_answer_is_forgotten():
    retransmissions = Retransmissions()
    deliver = retransmissions.add("query", print)
    assert retransmissions.join("query")
    del deliver
    assert not retransmissions.join("query")
