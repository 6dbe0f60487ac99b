"""The host that a client of HTTP/2 without TLS names."""

from contextlib import suppress
from random import Random

import pytest

from appswitch.model.apps import opening_http2
from appswitch.model.apps.error_pages import HttpError
from appswitch.model.apps.opening_http import MAX_HEAD, BadRequest
from appswitch.model.apps.opening_http2 import PROMPT, host_of, without_acknowledgement
from support.http2 import (
    ACK,
    CONTINUATION,
    DATA,
    END_HEADERS,
    GOAWAY,
    HEADERS,
    OPENING,
    PADDED,
    PRIORITY,
    SETTINGS,
    frame,
    header_block,
    request,
)

BLOCK = header_block("Fix-Shop.localhost.:50051")
FIX = "fix-shop.localhost"


@pytest.mark.parametrize(
    ("frames", "host"),
    [
        (frame(HEADERS, BLOCK, END_HEADERS), FIX),
        (frame(HEADERS, b"\3" + b"\xff" * 5 + BLOCK + b"\xff" * 3, END_HEADERS | PADDED | PRIORITY), FIX),
        (frame(HEADERS) + frame(CONTINUATION, BLOCK[:9]) + frame(CONTINUATION, BLOCK[9:], END_HEADERS), FIX),
        (frame(HEADERS, header_block(FIX, "host"), END_HEADERS), FIX),
        (frame(HEADERS, header_block(FIX, "other"), END_HEADERS), ""),
        (request("[::1]:80"), "[::1]"),
        (request("tmp%2Fsocket"), ""),
    ],
)
def test_the_host_is_that_of_the_first_request_however_it_arrives(frames, host):
    first = OPENING + frames
    data = first + request("shop.localhost")
    assert {host_of(data[:size]) for size in range(len(first))} == {None}
    assert {host_of(data[:size]) for size in range(len(first), len(data) + 1)} == {host}


@pytest.mark.parametrize(
    "frames",
    [
        frame(HEADERS, b"\xff\xff", END_HEADERS),
        frame(HEADERS, b"\xff" + BLOCK, END_HEADERS | PADDED),
        frame(HEADERS, BLOCK) + frame(DATA, flags=END_HEADERS),
        frame(DATA, bytes(MAX_HEAD)) + request(FIX),
    ],
    ids=["compression", "padding", "interrupted", "late"],
)
def test_a_request_that_cannot_be_read_is_refused(frames):
    with pytest.raises(BadRequest):
        host_of(OPENING + frames)


def test_damaged_requests_raise_nothing_else():
    random = Random(1)
    for _ in range(3000):
        data = bytearray(OPENING + request(FIX))
        for _ in range(random.randint(1, 4)):
            data[random.randrange(len(OPENING), len(data))] = random.randrange(256)
        with suppress(BadRequest):
            host_of(bytes(data))


def test_the_answer_to_a_prompt_is_awaited_and_removed():
    assert host_of(OPENING + request(FIX), is_prompted=True) is None
    body = frame(DATA, ACK)
    for before, after in ((b"", request(FIX)), (request(FIX) + body, ACK)):
        data = OPENING + before + ACK + after
        size, start = without_acknowledgement(data)
        assert (host_of(data, is_prompted=True), start + data[size:]) == (FIX, OPENING + before + after)


def test_other_protocols_are_not_taken_for_it():
    assert all(opening_http2.begins_connection(OPENING[:size]) for size in range(5, len(OPENING)))
    assert not any(map(opening_http2.begins_connection, (b"", b"P", b"PRIVMSG", b"PRI * HTTP/1.1\r\n")))
    assert all(map(opening_http2.is_greeting, (PROMPT, frame(SETTINGS, bytes(18)) + b"more")))
    mysql = b"\x4a\0\0\0\x0a8.4.0\0"
    assert not any(map(opening_http2.is_greeting, (b"", b"220 ready\r\n", mysql, bytes(9), ACK)))


def test_a_refusal_gives_the_reason():
    expected = frame(SETTINGS) + frame(GOAWAY, b"\0\0\0\0\0\0\0\2AppSwitch: No.")
    assert opening_http2.refusal(HttpError(404, "No.")) == expected
