"""Which page a request to plain localhost names, and where that leads it."""

from random import Random

import pytest

from appswitch.model.apps import focus, opening_http
from appswitch.model.apps.focus import FocusState, RankedCopy
from appswitch.model.apps.opening import Opening
from appswitch.model.apps.opening_http import MAX_HEAD
from appswitch.model.apps.page_requests import Page, closing_head, read_head
from appswitch.model.apps.page_routing import PageRoutes, Unplaced
from appswitch.model.apps.url_names import NameOwner, url_host

FIX = Page("fix-shop.localhost", 8000)
ORIGIN, REFERER = "Origin: http://fix-shop.localhost:8000", "Referer: http://fix-shop.localhost:8000/cart?a=b"
CROSS_SITE, NAVIGATE = "Sec-Fetch-Site: cross-site", "Sec-Fetch-Mode: navigate"
ANN, BOB = 1000, 1001


def request(*headers, method="GET", newline="\r\n"):
    return newline.join([f"{method} / HTTP/1.1", "Host: localhost:9000", *headers, "", ""]).encode()


@pytest.mark.parametrize(
    ("headers", "page"),
    [
        ([], None),
        ([ORIGIN], FIX),
        ([REFERER], FIX),
        (["oRIGIN:\tHTTP://Fix-Shop.LOCALHOST.:8000 "], FIX),
        (["Origin: http://a.fix.shop.localhost"], Page("a.fix.shop.localhost", 80)),
        (["Origin: https://shop.localhost"], Page("shop.localhost", 443)),
        (["Referer: http://shop.localhost:8000/", ORIGIN], FIX),
        ([REFERER, "Origin: http://localhost:8000"], None),
        ([REFERER, "Origin: https://example.com"], None),
        ([REFERER, "Origin: null"], FIX),
        (["Origin: null"], None),
        (["Origin: http://shop.localhost.example.com"], None),
        (["Referer: http://shop.localhost:80@example.com/"], None),
        (["Referer: http://example.com/http://shop.localhost/"], None),
        (["Origin: ftp://shop.localhost"], None),
        (["Origin: http://shöp.localhost"], None),
        ([f"X-{ORIGIN}", f"X: {ORIGIN}", f" {ORIGIN}"], None),
        (["", ORIGIN], None),
        ([ORIGIN, "Upgrade: websocket", "Sec-Fetch-Mode: websocket"], FIX),
        ([REFERER, "Accept: text/html", "Sec-Fetch-Mode: cors", "Sec-Fetch-Dest: empty"], FIX),
        ([ORIGIN, "Accept: text/html"], FIX),
    ],
)
def test_the_page_of_a_request(headers, page):
    head = read_head(request(*headers))
    assert (head.page, head.is_final, head.navigates_to) == (page, True, "")


@pytest.mark.security
@pytest.mark.parametrize(
    ("method", "headers"),
    [
        ("GET", [REFERER, "Sec-Fetch-Mode: navigate"]),
        ("GET", [REFERER, "Sec-Fetch-Dest: iframe"]),
        ("GET", [REFERER, "Sec-Fetch-Mode: no-cors", "Sec-Fetch-Dest: object"]),
        ("GET", [REFERER, "Upgrade-Insecure-Requests: 1"]),
        ("GET", [REFERER, "Accept: text/html,*/*"]),
        ("POST", [ORIGIN, "Accept: text/html,*/*"]),
    ],
)
def test_a_navigation_is_told_from_other_requests(method, headers):
    assert not read_head(request(headers[0], method=method)).navigates_to
    head = read_head(request(*headers, method=method))
    assert (head.page, head.navigates_to) == (FIX, "/")


@pytest.mark.security
@pytest.mark.parametrize(
    ("target", "kept"),
    [
        (b"/Cart?id=A%20b", "/Cart?id=A%20b"),
        (b"/\xc3\xb6\x7f\r", "/%C3%B6%7F%0D"),
        (b"http://localhost:9000/cart", "/cart"),
        (b"@example.com/", "/"),
        (b".example.com", "/"),
    ],
)
def test_the_target_of_a_navigation_cannot_change_the_host_of_its_redirect(target, kept):
    assert read_head(request(NAVIGATE).replace(b" / ", b" %s " % target)).navigates_to == kept


def test_only_a_windows_get_can_be_repeated_by_a_link():
    window, frame = "Sec-Fetch-Dest: document", "Sec-Fetch-Dest: iframe"
    requests = request(window), request(window, method="POST"), request(frame), request()
    assert [read_head(each).is_link for each in requests] == [True, False, False, False]


@pytest.mark.parametrize(
    ("headers", "hides_page"),
    [
        ([CROSS_SITE], True),
        ([CROSS_SITE, NAVIGATE, "Origin: null"], True),
        (["Origin: null", "Upgrade: websocket"], True),
        ([CROSS_SITE, "Referer: http://localhost:5173/"], True),  # a style sheet
        ([CROSS_SITE, "Referer: http://localhost:5173/", NAVIGATE], False),  # it has returned from another site
        ([CROSS_SITE, "Referer: http://127.0.0.1:8000/"], False),
        ([CROSS_SITE, "Referer: https://example.com/", NAVIGATE], False),
        ([CROSS_SITE, "Origin: https://example.com"], False),
        ([CROSS_SITE, REFERER], False),
        (["Sec-Fetch-Site: none", NAVIGATE], False),
        (["Sec-Fetch-Site: same-site"], False),
        (["Sec-Fetch-Site: same-origin", "Origin: null"], False),
        ([], False),
    ],
)
def test_which_requests_hide_their_page(headers, hides_page):
    assert read_head(request(*headers)).hides_page == hides_page


def test_a_browsers_request_can_be_made_the_last_of_its_connection():
    requests = request(CROSS_SITE), request(CROSS_SITE)[:-2], request(CROSS_SITE, "Upgrade: websocket"), request()
    assert [read_head(each).may_be_reused for each in requests] == [True, False, False, False]
    for headers in (["Connection: keep-alive", CROSS_SITE], [CROSS_SITE, "connection: keep-alive"], [CROSS_SITE]):
        head = request(*headers)
        assert closing_head(head + b"\nConnection: body") == (len(head), request(CROSS_SITE, "Connection: close"))


def test_only_complete_lines_within_the_limit_count():
    def read(data):
        head = read_head(data)
        return head.page, head.is_final, head.hides_page

    assert read(request(ORIGIN)[:-4]) == (None, False, True)
    assert read(request(ORIGIN)[:-2]) == (FIX, False, False)
    cookie = "Cookie: " + "x" * MAX_HEAD
    assert read(request(ORIGIN, cookie)) == (FIX, True, False)
    assert read(request(cookie, ORIGIN)) == (None, True, True)
    assert read(request("Sec-Fetch-Site: same-origin", cookie)) == (None, True, False)


def test_a_final_result_does_not_depend_on_how_bytes_arrive():
    random = Random(1)
    choices = [ORIGIN, "Origin: null", "Referer: http://shop.localhost/", "Sec-Fetch-Mode: navigate", "Accept: */*"]
    for _ in range(200):
        headers = random.sample(choices, random.randint(0, len(choices)))
        head = random.choice([b"", b"\r\n\r\n"]) + request(*headers, newline=random.choice(["\r\n", "\n"]))
        data = head + b"Origin: http://body.localhost\r\n\r\n"
        expected = read_head(request(*headers))
        results = [read_head(data[:size]) for size in range(len(data) + 1)]
        assert not any(result.is_final for result in results[: len(head)])
        assert set(results[len(head) :]) == {expected}


def test_damaged_requests_name_only_a_host_that_they_contain():
    random = Random(2)
    for _ in range(2000):
        data = bytearray(request(REFERER, ORIGIN))
        for _ in range(random.randint(1, 6)):
            data[random.randrange(len(data))] = random.choice(b"\0\xff\r\n :/.@a9")
        if page := read_head(bytes(data)).page:
            assert page.host.endswith(".localhost")
            assert f"://{page.host}".encode() in data.lower()


def copy(name, *ports, uid=ANN):
    return RankedCopy(
        uid, name, names=[name], places=[place for port in ports for place in Opening(port, port).places()]
    )


def state_of(*copies, programs=(), **applications):
    """The state with these copies in order of rank. Each keyword is an application, with the names of its copies."""
    state = FocusState(list(copies))
    state.set_running([*(NameOwner(each.name, each.uid) for each in copies), *programs])
    for each in copies:
        state.remember_applications(each.uid, {each.name: ""})
    for application, names in applications.items():
        state.remember(ANN, names)
        state.remember_applications(ANN, dict.fromkeys(names, application))
    return FocusState.from_document(state.document())


def route(state, host, port=9000, uid=ANN):
    found = PageRoutes(state).route(Page(f"{host}.localhost", 8000), port, uid)
    return found and (found.name, "up" if found.copy else "down")


def test_a_page_leads_to_its_copy_by_any_of_its_urls():
    state = state_of(copy("shop", 9000), copy("fix.shop", 9000), shop=["shop", "fix.shop", "old.shop"])
    assert {route(state, host) for host in ("fix-shop", "fix.shop", "a.fix-shop")} == {("fix.shop", "up")}
    assert {route(state, host) for host in ("old-shop", "old.shop", "a.old.shop")} == {("old.shop", "down")}
    assert (route(state, "acme.shop"), route(state, "other")) == (("shop", "up"), None)


def test_a_port_that_the_copy_lacks_follows_the_focus_only_to_another_application():
    copies = copy("shop", 8000, 9000), copy("mine", 8000), copy("blog", 8000, 4000)
    state = state_of(*copies, shop=["shop", "mine", "old"], blog=["blog"])
    assert [route(state, host) for host in ("mine", "old", "blog")] == [("mine", "up"), ("old", "down"), None]
    assert [route(state, host, port) for host in ("mine", "old") for port in (4000, 4001)] == [None] * 4


@pytest.mark.security
def test_only_the_clients_own_copies_count():
    copies = copy("shop", 9000), copy("bobs.shop", 9000, uid=BOB)
    state = state_of(*copies, programs=[NameOwner("tool.shop", ANN)], shop=["shop", "old.shop"])
    assert [route(state, host) for host in ("bobs-shop", "tool-shop")] == [None, None]
    assert [route(state, host, uid=BOB) for host in ("shop", "old-shop")] == [None, None]
    assert route(state, "shop", uid=0) is None


def test_copies_of_unknown_applications_are_related_by_their_names_or_by_the_pages_port():
    copies = copy("shop", 9000), copy("fix.shop"), copy("blog", 8000, 4000), copy("mine")
    state = state_of(*copies, shop=["old.shop"])
    state.applications = {uid: {"old.shop": ""} for uid in state.applications}
    assert [route(state, host) for host in ("fix-shop", "old-shop")] == [("fix.shop", "up"), ("old.shop", "down")]
    assert (route(state, "mine"), route(state, "mine", 4000)) == (None, ("mine", "up"))


def test_the_rest_of_a_head_is_awaited_whenever_it_can_matter():
    random = Random(3)
    names = ["shop", "fix.shop", "mine", "blog"]
    unread = read_head(request()[:-2])
    for _ in range(500):
        running = random.sample(names, random.randint(0, 3))
        copies = [copy(name, *random.sample([8000, 9000], random.randint(0, 2))) for name in running]
        state = state_of(*copies, shop=random.sample(names[:3], random.randint(0, 3)), blog=["blog"])
        routes, winner = PageRoutes(state), state.winners().get((ANN, 9000))
        found = [routes.route(Page(url_host(name), 8000), 9000, ANN) for name in names]
        assert routes.depends_on_page(9000, ANN) or all(each is None or each.copy is winner for each in found)
        assert routes.depends_on_page(9000, ANN) or routes.unplaced(unread, 9000, ANN) is Unplaced.SERVE
    alone = state_of(copy("shop", 9000), copy("blog", 4000), shop=["shop"], blog=["blog"])
    assert not PageRoutes(alone).depends_on_page(9000, ANN)


@pytest.mark.parametrize(
    ("others", "hidden", "typed"),
    [
        ([copy("fix.shop", 9000)], Unplaced.REFUSE, Unplaced.SERVE_ONCE),
        ([copy("fix.shop", 8000)], Unplaced.REFUSE, Unplaced.SERVE_ONCE),
        ([copy("blog", 9000)], Unplaced.REFUSE, Unplaced.SERVE_ONCE),
        ([copy("blog", 4000)], Unplaced.SERVE_ONCE, Unplaced.SERVE),
        ([copy("bobs.shop", 9000, uid=BOB)], Unplaced.SERVE_ONCE, Unplaced.SERVE),
        ([], Unplaced.SERVE_ONCE, Unplaced.SERVE),
    ],
)
def test_a_request_that_hides_its_page_is_refused_while_copies_compete(others, hidden, typed):
    routes = PageRoutes(state_of(copy("shop", 9000), *others, shop=["shop", "fix.shop"], blog=["blog"]))
    heads = [read_head(request(*headers)) for headers in ([CROSS_SITE], ["Sec-Fetch-Site: none"], [])]
    assert [routes.unplaced(head, 9000, ANN) for head in heads] == [hidden, typed, Unplaced.SERVE]
    assert routes.knows_other_copy(9000, ANN)


def test_a_single_copy_gets_every_request_unchanged():
    routes = PageRoutes(state_of(copy("shop", 9000), copy("bobs", 9000, uid=BOB), shop=["shop"]))
    assert routes.unplaced(read_head(request(CROSS_SITE)), 9000, ANN) is Unplaced.SERVE
    assert not routes.knows_other_copy(9000, ANN)


def test_stopped_copies_are_forgotten_first(monkeypatch):
    monkeypatch.setattr(focus, "MAX_REMEMBERED", 3)
    state = state_of(copy("shop"), shop=["shop", "a", "b"])
    state.remember_applications(ANN, {"c": "shop", "b": ""})
    assert state.applications == {ANN: {"shop": "shop", "b": "shop", "c": "shop"}}


@pytest.mark.parametrize("host", ["localhost", "readme.localhost", "local.example.com"])
def test_the_404_page_names_the_browser_window(host):
    assert b"<code>appswitch app browse</code>" in opening_http.unknown_host(host, []).encode()
