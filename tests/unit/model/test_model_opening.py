"""`--open` finds the host in the start of an HTTP/1 request, and lists the URLs for a host that it does not know."""

from random import Random

import pytest

from appswitch.model.apps import opening_http
from appswitch.model.apps.opening import Url
from appswitch.model.apps.opening_http import MAX_HEAD, BadRequest, host_of


def host_or_status(data):
    """Return the request's host, the HTTP status of its refusal, or None if more data is needed."""
    try:
        return host_of(data)
    except BadRequest as error:
        return error.status


@pytest.mark.parametrize(
    ("data", "expected"),
    [
        (b"GET / HTTP/1.1\r\nhOsT:\t A.localhost.:80 \r\n", "a.localhost"),
        (b"\r\nGET / HTTP/1.0\nHost: [::1]:80\n", "[::1]"),
        (b"GET / HTTP/1.1\r\nX-Host: a\r\nX: Host: b\r\n Host: c\r\nHost: d\r\nHost: e\r\n", "d"),
        (b"GET / HTTP/1.1\r\nHost: a.localhost", None),
        (b"GET / HTTP/1.1\r\n\r\nHost: a\r\n", 400),
        (b"GET / HTTP/1.1\r\nHost: \r\n", 400),
        (b"GET / HTTP/1.1\r\nHost: a b\r\n", 400),
        (b"GET / HTTP/1.1\r\nHost: \xff\r\n", 400),
        (b"PRI * HTTP/2.0\r\n", 400),
        (b"SSH-2.0-client\r\n", 400),
        (b"\x16", 400),
    ],
)
def test_the_host_of_a_request(data, expected):
    assert host_or_status(data) == expected


def test_a_head_of_the_maximum_size_passes_and_one_more_byte_is_refused():
    start, end = b"GET /", b" HTTP/1.1\r\nHost: a\r\n"
    longest_path = MAX_HEAD - len(start + end)
    assert [host_or_status(start + b"x" * size + end) for size in (longest_path, longest_path + 1)] == ["a", 431]


def test_the_result_does_not_depend_on_how_bytes_arrive():
    random = Random(1)
    for _ in range(400):
        host, newline = f"n{random.randrange(1000)}.localhost", random.choice(["\r\n", "\n"])
        headers = random.choices(["X-Host: x", "Accept: */*", "Referer: host: y", "Hosts: z"], k=random.randrange(4))
        headers.insert(random.randint(0, len(headers)), f"{random.choice(['Host', 'HOST'])}: {host.upper()}:8")
        data = bytearray(newline.join(["POST /host: HTTP/1.1", *headers, "", "Host: b\n"]).encode())
        assert host_or_status(bytes(data)) == host
        for _ in range(random.randrange(3)):  # damage up to two bytes
            data[random.randrange(len(data))] = random.choice([*b"\r\n :\0", random.randrange(256)])
        results = [host_or_status(bytes(data[:size])) for size in range(len(data) + 1)]
        # Short prefixes need more data. Each longer prefix gives the result of the whole request.
        decided = results[results.count(None) :]
        assert set(decided) <= {results[-1]}, data


def test_a_long_list_of_urls_is_cut():
    urls = [Url(f"n{index}.localhost", 80) for index in range(opening_http.MAX_LISTED + 7)]
    page = opening_http.unknown_host("localhost", urls).encode().decode()
    assert (page.count("<a href"), "and 7 more" in page) == (opening_http.MAX_LISTED, True)


def test_hosts_and_names_stay_text_in_the_page():
    page = opening_http.unknown_host("<b>.localhost", [Url('"><b>', 80)]).encode().decode()
    assert ("<b>" in page, page.count("&lt;b&gt;"), page.count("&quot;")) == (False, 3, 2)
