"""The map in a real browser.

`make generate WHAT=pictures` runs these tests for the pictures in docs/images, and prints the times.
"""

import json
import random
import shlex
import socket
import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest
from selenium.webdriver.common.keys import Keys

from appswitch.cli.ui.site import MapSite
from appswitch.client import ApiError
from appswitch.switch.api.web import HttpServer
from support.needs import need
from support.program import DEADLINE, wait_until
from support.released import Command
from system.api.browser import Browser
from system.api.firefox import Firefox
from system.api.shop import Shop

pytestmark = pytest.mark.slow

NAMES = ".box .name"


@pytest.fixture(scope="module")
def chromium(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Browser]:
    with closing(Browser(tmp_path_factory.mktemp("browser"))) as made:
        yield made


@pytest.fixture
def browser(chromium: Browser) -> Iterator[Browser]:
    chromium.errors()
    yield chromium
    chromium.driver.get("about:blank")
    chromium.set_size()


@pytest.fixture
def page(browser: Browser, shop: Shop) -> Iterator[Browser]:
    """On the map of the shop."""
    with shop.ui() as (_, link):
        browser.driver.get(link)
        browser.wait(NAMES, "guest")
        yield browser
        assert browser.errors() == []


def test_a_connection_appears_and_a_refusal_with_its_reason(page: Browser, shop: Shop) -> None:
    assert not any("web → db" in text for text in page.texts(".arrow"))
    assert shop.web("hear('db', 5432)") == "db"
    began = time.monotonic()
    assert "/s" in page.wait(".arrow:not(.denied, .refused)", "web → db")
    print(f"\nThe connection was on the map after {time.monotonic() - began:.2f} s.")

    assert shop.guest.errno("call('db', 5432)")
    assert "1 denied" in page.wait(".arrow.denied", "guest → db")
    page.wait("[data-key=Failures]", shop.client.denials()[-1]["rule"])
    assert page.value("getComputedStyle(document.querySelector('.arrow.denied path')).stroke") == "rgb(201, 37, 45)"
    shop.web("outcome('db', 9)")
    assert "1 refused" in page.wait(".arrow.refused", "port 9: no instance")
    assert page.texts(".box.red, .box.amber") == []
    page.press("f")
    page.wait("#flow-rows", "allowed")
    page.click("#verdict option:nth-child(4)")
    wait_until(lambda: page.texts("#flow-rows td:nth-child(6)") == ["denied"], lambda: "only the denied flow")
    fetched = page.value("performance.getEntriesByType('resource').map((entry) => new URL(entry.name).origin)")
    assert set(fetched) == {page.value("location.origin")}


@pytest.mark.extended
def test_an_injected_fault_is_announced_and_its_hits_are_drawn(page: Browser, shop: Shop) -> None:
    shop.switch.cli("fault", "add", "--to=db:5432", "--refuse")
    try:
        assert shop.web("outcome('db', 5432)") == "ECONNREFUSED"
        page.wait("#note", "refuse from all clients to db:5432, 1 hit")
        page.wait(".arrow.refused", "injected fault")
    finally:
        shop.switch.cli("fault", "clear")


@pytest.mark.extended
def test_a_click_shows_details_and_commands_that_work(page: Browser, shop: Shop) -> None:
    cache, orders, proxy = (shop.actor(name, "group=shop") for name in ("cache", "orders", "proxy"))
    cache("greet(listen(6379), '')")
    orders("greet(listen(8080), '')")
    calls = [(proxy, "'web', 80", 300), (shop.web, "'cache', 6379", 420), (shop.web, "'orders', 8080", 90)]
    calls += [(orders, "'db', 5432", 150), (shop.web, "'db', 5432", 30), (shop.guest, "'db', 5432", 2)]
    for actor, target, times in calls:
        actor(f"for _ in range({times}): outcome({target})")
    page.wait(".arrow", "orders → db")
    page.wait(".arrow", "guest → db")
    page.click('.box[data-key="node db"]')
    page.wait("[data-key=Instances]", "5432/tcp")
    page.wait("[data-key='Recent flows']", "guest → db:5432")
    assert page.texts(".tag") == ["group=shop", "tier=data"]
    page.picture("map")
    inspect, flows = (shlex.split(line)[1:] for line in page.texts(".command code"))
    assert "tier=data" in shop.switch.cli(*inspect)
    assert "guest" in shop.switch.cli(*flows)


@pytest.mark.security
def test_the_keyboard_does_all_and_users_text_stays_text(page: Browser, shop: Shop) -> None:
    tag, word = "note=<em>'a'&amp;</em>", "<em>b</em>"
    shop.switch.run(["sh", "-c", "exec sleep 600", word], name="constructor", tags=[tag])
    page.wait(NAMES, "constructor")
    page.press("/", "NOTE=")
    assert page.texts(NAMES) == ["constructor"]
    page.press(Keys.ENTER)
    assert page.texts(".tag") == [tag]
    page.wait("aside", word)
    assert page.texts("em") == []

    page.press(Keys.ESCAPE, Keys.ESCAPE)
    reached = set()
    for key in (Keys.UP, Keys.LEFT, Keys.DOWN, Keys.RIGHT):
        page.press(key, Keys.ENTER)
        reached.update(page.texts("aside h2"))
    assert len(reached) > 1
    assert reached <= set(page.texts(NAMES))
    for key, look in (("t", "getComputedStyle(document.body).backgroundColor"), ("+", "view.getCTM().a")):
        before = page.value(look)
        page.press(key)
        assert page.value(look) != before


@pytest.fixture
def empty_shop(appswitch_command: Command, public: Path, python: str) -> Iterator[Shop]:
    with closing(Shop(appswitch_command, public, python)) as made:
        yield made


@pytest.mark.extended
def test_60_programs_are_grouped_by_application_and_prefix(browser: Browser, empty_shop: Shop) -> None:
    switch = empty_shop.switch
    switch.up("--workers", "1")
    teams = shlex.split("auth billing cart feed media notify orders promo report search ship stock users")
    parts = ["api", "db", "mail", "web", "worker"]
    for name in (*(f"{team}-{role}" for team in teams for role in ("api", "cache", "job", "web")), "grafana"):
        switch.run(["sleep", "600"], name=name)
    for part in parts:
        switch.run(["sleep", "600"], name="cart-demo", tags=[f"app.part=cart-demo/{part}"])
    switch.run([need("busybox"), "httpd", "-f"], name="billing-db", tags=["group=private"])
    switch.wait_service("billing-db")
    wait_until(lambda: len(switch.ask("ps")) == 59, switch.describe)  # the map shows a denial for only a minute
    switch.run(["sh", "-c", "curl -s http://billing-db/; exec sleep 600"], name="billing-export")
    wait_until(lambda: len(switch.ask("ps")) == 60, switch.describe)
    with empty_shop.ui() as (_, link):
        browser.driver.get(link)
        assert browser.wait(".box.red .caption", "denied") == "6 members · 1 denied"
        browser.picture("map-groups")
        groups = ["! billing-*" if team == "billing" else f"{team}-*" for team in teams]
        assert browser.texts(NAMES) == ["cart-demo", *groups, "grafana"]
        check_readable(browser)

        browser.click(".box.red")
        browser.wait(".arrow.denied", "billing-export → billing-db")
        browser.press(Keys.ESCAPE)
        browser.click('.box[data-key="group cart-*"]')
        assert browser.texts(NAMES) == ["cart-api", "cart-cache", "cart-job", "cart-web"]
        browser.press(Keys.ESCAPE)
        browser.click('.box[data-key="application cart-demo"]')
        assert browser.texts(NAMES) == parts
        assert browser.errors() == []


class LargeCluster:
    """In place of the API: 500 services of 14 teams on 8 hosts. Most calls stay within a team."""

    def __init__(self) -> None:
        draw = random.Random(1)
        teams = shlex.split("edge shop search cart orders billing mail stock users media ads reports audit storage")
        services = [
            {"name": f"{teams[n % 14]}-{n // 14}", "tags": [f"team={teams[n % 14]}"], "host": f"host-{n % 8}"}
            | {"vip": f"100.64.{n // 256}.{n % 256}", "port": 80, "protocol": "tcp", "program": n, "state": "up"}
            for n in range(500)
        ]
        pairs = [(draw.randrange(n % 14, n // 2 + 7, 14), n) for n in range(14, 500)]
        pairs += [((n - 1) // 2, n) for n in range(1, 14)] + [(4, 13), (3, 5), (1, 11)]
        links = [
            {"client": services[a]["name"], "service": services[b]["name"], "open": 1, "refusals_per_s": 0}
            | {"connects": 60, "connects_per_s": draw.lognormvariate(2, 1.5), "refusals": 0, "reason": None}
            for a, b in pairs
        ]
        links[-1] |= {"connects": 0, "open": 0, "refusals": 17, "denied": 17, "reason": "no group in common"}
        self.documents: dict[str, Any] = {"status": {"cluster": {"name": "host-0"}}, "services": services}
        self.documents |= {"programs": [], "flows": [], "traffic": {"links": links, "services": [], "warnings": []}}
        self.documents["events"] = []
        self.copies: list[dict[str, Any]] = []
        self.up = True

    def get(self, path: str, _: object) -> bytes:
        if not self.up:
            raise ApiError("no switch is up")
        return json.dumps(self.documents[path.removeprefix("/v1/")]).encode()


@contextmanager
def served(api: Any) -> Iterator[str]:
    site = MapSite(api, lambda: api.copies, [], lambda: None)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        thread = threading.Thread(target=HttpServer({listener: site.answer}).serve)
        thread.start()
        try:
            yield site.url(listener.getsockname()[1])
        finally:
            listener.shutdown(socket.SHUT_RDWR)
            thread.join()


def check_readable(browser: Browser) -> None:
    """Names are 9 pixels high at least, all boxes are in sight, and none covers another."""
    assert 14 * browser.value("view.getCTM().a") >= 9
    boxes = browser.value("[...boxes.children].map((box) => box.getBoundingClientRect())")
    frame = browser.value("map.getBoundingClientRect()")
    for place, a in enumerate(boxes):
        assert frame["left"] <= a["left"] < a["right"] <= frame["right"]
        assert frame["top"] <= a["top"] < a["bottom"] <= frame["bottom"]
        for b in boxes[:place]:
            assert (
                a["right"] <= b["left"] or b["right"] <= a["left"] or a["bottom"] <= b["top"] or b["bottom"] <= a["top"]
            )


@pytest.mark.extended
def test_500_services_are_grouped_and_each_can_be_reached(browser: Browser) -> None:
    api = LargeCluster()
    with served(api) as link:
        browser.driver.get(link)
        browser.wait("aside", "500 services")
        print(f"\n500 services were on the map after {browser.value('performance.now()') / 1000:.2f} s.")
        assert len(browser.texts(".box.group")) == len(browser.texts(".box")) == 14
        browser.press("t")
        check_readable(browser)

        browser.click('.box[data-key="group team=cart"]')
        assert set(browser.texts(".box:not(.neighbour) .name")) == {f"cart-{n}" for n in range(36)}
        check_readable(browser)
        browser.click("#grouping [value=host]")
        assert [name.removeprefix("! ") for name in browser.texts(NAMES)] == [f"host-{n}" for n in range(8)]
        browser.click("#search")
        browser.press("storage-33", Keys.ENTER)
        assert browser.texts("aside h2") == ["storage-33"]
        assert browser.errors() == []

        api.up = False
        browser.wait("#problem", "no switch is up")
        api.up = True
        wait_until(lambda: browser.texts("#state") == ["live"], lambda: "the page to go on")


@pytest.mark.extended
def test_trouble_outside_names_and_the_table_of_flows(browser: Browser) -> None:
    api = LargeCluster()
    states = [("web", "up"), ("cart", "up"), ("cart", "draining"), ("email", "unhealthy"), ("db", "up")]
    api.documents["status"] |= {"range": "100.64.0.0/10"}
    api.documents["services"] = [
        row | {"name": name, "state": state, "state_reason": "GET /health returned 500" * (state == "unhealthy")}
        for row, (name, state) in zip(api.documents["services"], states, strict=False)
    ]
    idle = {"client": "web", "connects": 0, "connects_per_s": 0, "open": 0, "refusals": 0}
    closed, typo = "no instance is ready at this port", "name not found; did you mean 'email'?"
    api.documents["traffic"]["links"] = [
        idle | {"service": "cart", "connects": 600, "connects_per_s": 10},
        idle | {"service": "email", "connects": 6, "connects_per_s": 0.1, "refusals": 4},
        idle | {"service": "192.0.2.7", "connects": 60, "connects_per_s": 1, "dns_name": "pay.example"},
        idle | {"service": "192.0.2.8", "connects": 12, "connects_per_s": 0.2},
        idle | {"service": "db", "refusals": 2, "denied": 2, "refused_port": 80, "reason": "no group in common"},
        idle | {"service": "tracker.example", "refusals": 1, "denied": 1, "reason": "not in its allow list"},
        idle | {"client": "cart", "service": "emial", "refusals": 1, "unresolved": 1, "reason": typo},
    ]
    api.documents["traffic"]["links"][1] |= {"refused_port": 25, "reason": closed}
    flow = {"time": "2030-01-01T12:00:00Z", "client": "web", "port": 80, "protocol": "tcp", "verdict": "allowed"}
    api.documents["flows"] = [
        flow | {"service": "cart", "host": "host-1", "setup_us": 240},
        flow | {"destination": "192.0.2.7", "dns_name": "pay.example", "port": 443, "setup_us": 900},
        flow | {"service": "db", "verdict": "denied", "rule": "no group in common"},
        flow | {"service": "email", "port": 25, "verdict": "refused", "rule": closed},
        flow | {"client": "cart", "destination": "emial", "port": 0, "verdict": "failed", "rule": typo},
    ]
    with served(api) as link:
        browser.driver.get(link)
        browser.wait(NAMES, "pay.example")
        assert (browser.texts(".box.red .name"), browser.texts(".box.amber .name")) == (["! email"], ["! cart"])
        browser.wait(".box.amber .caption", "1/2 draining")
        assert browser.texts(".box.address .caption") == ["outside", "unresolved name", "outside", "denied name"]
        assert browser.texts("[data-key=Busiest] .row")[0].startswith("web → cart")
        browser.press("f")
        browser.wait("#flow-count", "5 of the last 5 flows")
        browser.picture("map-flows")
        browser.click("#filter")
        browser.press("PAY 443")
        assert browser.texts("#flow-rows td:nth-child(3)") == ["pay.example (192.0.2.7)"]

        api.documents["flows"] = [flow | {"destination": "<em>pay</em>", "port": 443}] * 3
        assert "3 times" in browser.wait("#flow-rows tr", "<em>pay</em>")
        assert len(browser.texts("#flow-rows tr")) == 1
        assert browser.errors() == []


@pytest.mark.extended
def test_many_addresses_do_not_crowd_out_a_service(browser: Browser) -> None:
    api = LargeCluster()
    del api.documents["services"][1:]
    for number, row in enumerate(api.documents["traffic"]["links"]):
        row |= {"client": f"2001:db8::{number}", "service": "edge-0"}
    with served(api) as link:
        browser.driver.get(link)
        browser.wait(NAMES, "edge-0")
        assert browser.texts(NAMES) == ["edge-0", "! unnamed clients"]
        browser.click(".box.group")
        assert "2001:db8::0" in browser.texts(NAMES)
        browser.value("boxes.querySelector('.group').focus()")
        browser.press(Keys.ENTER)
        assert browser.texts("#trail button")[-1].endswith("all others")
        assert "2001:db8::40" in browser.texts(NAMES)


@pytest.mark.extended
def test_copies_have_frames_with_links_and_the_page_says_that_it_loads(browser: Browser) -> None:
    api, may_answer = LargeCluster(), threading.Event()
    answer, row = api.get, api.documents["services"][0]
    api.get = lambda *request: may_answer.wait(DEADLINE) and answer(*request)
    parts = ["shop/web", "shop/db", "pay.shop/api", "fix.shop/web", "fix.shop/db", "a-blog-with-a-long-name/web"]
    published = {
        "shop/web": ["http://shop.localhost:5173", "0.0.0.0:80", "javascript:alert(1)//.localhost"],
        "fix.shop/web": ["http://fix-shop.localhost:5173"],
        parts[-1]: ["http://a-blog-with-a-long-name.localhost:4000"],
    }
    api.documents["status"] = {"cluster": None}
    api.documents["services"] = [row | {"name": "mail"}] + [
        row
        | dict(zip(("name", "part"), label.split("/"), strict=True))
        | {"tags": [f"app.file={label.removeprefix('pay.').split('/')[0]}"], "published": published.get(label, [])}
        for label in parts
    ]
    calls = [("::1", "shop/web"), ("127.0.0.1", "fix.shop/web"), ("shop/web", "shop/db"), ("shop/web", "pay.shop/api")]
    calls += [("fix.shop/seed", "fix.shop/db"), ("shop/web", "mail"), ("shop/db", "shop/db")]
    link = api.documents["traffic"]["links"][0]
    api.documents["traffic"]["links"] = [link | {"client": client, "service": service} for client, service in calls]
    with served(api) as url:
        browser.driver.get(url)
        browser.wait("#loading:not([hidden])", "Loading")
        assert browser.texts("#state") == ["loading"]
        may_answer.set()
        browser.wait(NAMES, "this machine")
        assert browser.texts(NAMES).count("this machine") == 1
        assert browser.texts("#loading:not([hidden])") == []
        assert not any("shop/db → shop/db" in text for text in browser.texts("aside .row"))
        check_readable(browser)
        inside = """[...document.querySelectorAll(".frame")].map((frame) => {
            const outer = frame.querySelector("rect").getBoundingClientRect();
            const isInside = ({ left, right, top, bottom }) =>
                outer.left < left && right < outer.right && outer.top < top && bottom < outer.bottom;
            return [...document.querySelectorAll(".frame .title, .frame a, .box .name")]
                .filter((text) => isInside(text.getBoundingClientRect()))
                .map((text) => text.getAttribute("href") ?? text.textContent);
        })"""
        assert browser.value(inside) == [
            ["a-blog-with-a-long-name", *published[parts[-1]], "web"],
            ["fix.shop", "http://fix-shop.localhost:5173", "db", "seed", "web"],
            ["shop", "http://shop.localhost:5173", "pay/api", "db", "web"],
        ]
        assert browser.errors() == []


COPIES = ("shop", "fix-login-redirect.shop")
PARTS = ("web", "worker", "beat", "redis")
#: The frames' headings that an arrow's line passes through.
CROSSED = """[...document.querySelectorAll(".frame text")].filter((text) => {
    const { left, right, top, bottom } = text.getBoundingClientRect();
    return [...document.querySelectorAll(".arrow path")].some((path) =>
        Array.from({ length: 200 }, (_, step) => path.getPointAtLength((path.getTotalLength() * step) / 200))
            .map((point) => point.matrixTransform(path.getScreenCTM()))
            .some(({ x, y }) => left < x && x < right && top < y && y < bottom));
}).map((text) => text.textContent)"""


def two_copies(calls: list[tuple[str, str]]) -> LargeCluster:
    api = LargeCluster()
    row, link = api.documents["services"][0], api.documents["traffic"]["links"][0]
    api.documents["status"] = {"cluster": None}
    api.documents["services"] = [
        row
        | {"name": copy, "part": part, "tags": [f"app.file={copy}"]}
        | {"published": [f"http://{copy.replace('.', '-')}.localhost:8000"] * (part == "web")}
        for copy in COPIES
        for part in PARTS
    ]
    api.documents["traffic"]["links"] = [link | {"client": client, "service": service} for client, service in calls]
    return api


@pytest.mark.extended
@pytest.mark.parametrize("is_visited", [False, True])
def test_two_copies_fill_the_window_while_the_flows_are_open(browser: Browser, is_visited: bool) -> None:
    calls = [(f"{copy}/{part}", f"{copy}/redis") for copy in COPIES for part in PARTS[:-1]]
    calls += [("127.0.0.1", f"{copy}/web") for copy in COPIES if is_visited]
    browser.set_size(1366, 800)
    with served(two_copies(calls)) as link:
        browser.driver.get(link)
        browser.wait(".frame .title", COPIES[1])
        browser.press("f")
        browser.wait("#flow-count", "0 of the last")
        check_readable(browser)
        content, window = (browser.value(f"{name}.getBoundingClientRect()") for name in ("view", "map"))
        assert window["top"] < content["top"] < content["bottom"] < window["bottom"]
        assert content["width"] > 2 / 3 * window["width"]
        assert len(browser.texts(".box .caption")) == len(browser.texts(".box"))
        assert browser.value(CROSSED) == []


@pytest.mark.extended
def test_no_arrow_crosses_a_frames_name_or_link(browser: Browser) -> None:
    names = [f"{copy}/{part}" for copy in COPIES for part in PARTS] + ["127.0.0.1", "192.0.2.7", "mail"]
    for seed in (0, 4, 16, 18):
        draw = random.Random(seed)
        with served(two_copies([tuple(draw.sample(names, 2)) for _ in range(4 + seed % 10)])) as link:
            browser.driver.get(link)
            browser.wait(".frame .title", COPIES[1])
            assert browser.value(CROSSED) == [], seed


@pytest.mark.extended
def test_each_part_of_an_application_has_a_box(page: Browser, shop: Shop) -> None:
    api, db = (shop.actor("blog", f"app.part=blog/{part}") for part in ("api", "db"))
    db("l = listen(5432)")
    api("s = call('127.0.0.1', 5432)")
    page.wait(".arrow", "blog/api → blog/db")
    assert page.texts('.box[data-key^="node blog"] .name') == ["api", "db"]
    api.close()
    db.close()


@pytest.mark.extended
@pytest.mark.usefixtures("actor_file")
def test_a_stopped_server_and_an_ended_client_are_not_counted_as_running(browser: Browser, empty_shop: Shop) -> None:
    empty_shop.switch.up("--workers", "1")
    db, web, shop, once = map(empty_shop.actor, ("db", "web", "shop", "once"))
    db("greet(listen(5432), 'db')")
    web("greet(listen(80), 'web'); hear('db', 5432)")
    shop("hear('web', 80)")
    once("hear('db', 5432)")
    for name in ("web", "once"):
        empty_shop.switch.cli("stop", name)
    with empty_shop.ui() as (_, link):
        browser.open(link)
        browser.wait("aside p", "1 service · 1 client · 1 not up")
        assert browser.texts(".box.absent title") == ["once · ended", "web · no instance"]
        assert browser.texts(".box.amber .name") == ["! web"]
        assert browser.value("document.title") == "1 not up · AppSwitch map"
        browser.click("#search")
        browser.press(next(row["vip"] for row in empty_shop.client.programs() if row["name"] == "shop"))
        assert browser.texts(".box:not(.neighbour) .name") == ["shop"]


@pytest.fixture(scope="module", params=[Browser, Firefox])
def each_browser(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Browser]:
    with closing(request.param(tmp_path_factory.mktemp("browser"))) as made:
        yield made


@pytest.fixture
def busy_api() -> LargeCluster:
    """One host with a copy whose web server is denied 14 services, among 40 programs that call each other in a row."""
    api = LargeCluster()
    row = api.documents["services"][0] | {"host": None, "tags": []}
    web = row | {"name": "fix.notes", "part": "web", "tags": ["app.file=1", "app.part=fix.notes/web", "tier=front"]}
    names = [f"service-{number}" for number in range(39)]
    idle = {"connects": 0, "connects_per_s": 0, "open": 0, "refusals": 0}
    allowed, denied = idle | {"connects": 60, "connects_per_s": 1}, idle | {"refusals": 1, "denied": 1}
    links = [allowed | {"client": "::1", "service": "fix.notes/web"}]
    links += [denied | {"client": "fix.notes/web", "service": name} for name in names[:14]]
    links += [allowed | {"client": client, "service": service} for client, service in pairwise(names[14:24])]
    flow = {"time": "2030-01-01T12:00:00Z", "client": "fix.notes/web", "port": 5432, "protocol": "tcp"}
    rule = "the default at line 1 of policy 1, which has no rule for this client"
    flows = [flow | {"service": name, "verdict": "denied", "rule": rule} for name in names[:14]]
    api.documents |= {"status": {"cluster": None}, "services": [web, *(row | {"name": name} for name in names)]}
    api.documents["traffic"]["links"] = links
    answer = api.get

    def get(path: str, query: dict[str, list[str]]) -> bytes:
        if path != "/v1/flows":
            return answer(path, query)
        matching = [
            one for one in flows if all(query.get(key, [one[key]]) == [one[key]] for key in ("client", "service"))
        ]
        return json.dumps((matching * 100)[: int(query["limit"][0])]).encode()

    api.get = get
    return api


@pytest.fixture
def busy_page(each_browser: Browser, busy_api: LargeCluster) -> Iterator[Browser]:
    each_browser.set_size(1280, 800)
    with served(busy_api) as link:
        each_browser.open(link)
        each_browser.wait("aside", "40 services")
        each_browser.errors()
        yield each_browser
        each_browser.open("about:blank")


def is_inside(browser: Browser, selector: str, outer: str) -> bool:
    """Return whether all elements that match lie within another one."""
    rectangles = "[...document.querySelectorAll(arguments[0])].map((each) => each.getBoundingClientRect().toJSON())"
    boxes, [frame] = browser.value(rectangles, selector), browser.value(rectangles, outer)
    assert boxes, selector
    starts = all(frame[side] <= box[side] for box in boxes for side in ("left", "top"))
    return starts and all(box[side] <= frame[side] for box in boxes for side in ("right", "bottom"))


@pytest.mark.extended
def test_search_and_details_tell_all(busy_page: Browser) -> None:
    page = busy_page
    page.click("[data-key=Failures] .more")
    assert len(page.texts("[data-key=Failures] [data-select]")) == 14
    assert page.texts("#grouping option") == ["automatically", "never", "by tag tier"]

    page.press("/", "fix-notes", Keys.ENTER)
    assert page.texts("aside h2") == ["fix.notes/web"]
    assert page.texts(".tag") == ["tier=front"]
    assert page.texts("[data-key='Incoming connections'] b") == ["1", "0", "0", "0"]
    assert page.texts("[data-key='Outgoing connections'] b") == ["0", "0", "14", "0"]
    page.wait("[data-key='Recent flows']", "denied")

    page.click("[data-key='Called by'] button")
    assert page.texts("aside h2") == ["this machine"]
    assert page.texts(".command code") == ["appswitch flows --from ::1"]
    page.press("f")
    page.wait("#flow-count", "Older flows are not searched")
    assert page.errors() == []


@pytest.mark.extended
def test_a_large_map_starts_whole_and_a_selected_box_comes_into_view(busy_page: Browser) -> None:
    page = busy_page
    page.value("(grouping.value = 'none', grouping.dispatchEvent(new Event('change')))")
    assert len(page.texts(".box")) == 41
    assert is_inside(page, ".box", "#map")
    page.press(*"+" * 7)
    assert not is_inside(page, '.box[data-key="node service-0"]', "#map")
    page.click("[data-key=Failures] [data-select=service-0]")
    assert is_inside(page, ".box.selected", "#map")


@pytest.mark.extended
def test_a_narrow_window_shows_each_flows_verdict_and_reason(busy_page: Browser) -> None:
    page = busy_page
    page.set_size(420, 800)
    wait_until(lambda: is_inside(page, ".box", "#map"), lambda: "the whole map")
    page.press("f")
    page.wait("#flow-rows", "no rule for this client")
    assert is_inside(page, "#flow-rows tr:first-child td:nth-child(n + 6)", "#flows")
    assert page.value("document.documentElement.scrollWidth") == 420


@pytest.mark.extended
def test_the_focus_the_theme_and_a_lost_switch(busy_page: Browser, busy_api: LargeCluster) -> None:
    page = busy_page
    page.value("boxes.querySelector('[data-key=\"node fix.notes/web\"]').focus()")
    for closes in ([Keys.ESCAPE], [Keys.TAB, Keys.ENTER]):
        page.press(Keys.ENTER)
        assert page.value("document.activeElement.matches('aside h2')")
        page.press(*closes)
        assert page.value("document.activeElement.dataset.key") == "node fix.notes/web"

    page.press("t")
    theme = page.texts("#theme")
    page.open(page.value("location.href"))
    page.wait("aside", "40 services")
    assert page.texts("#theme") == theme == ["Light"]

    busy_api.up = False
    page.wait("#state", "disconnected")
    assert page.value("getComputedStyle(map).filter") == "grayscale(1)"
    busy_api.up = True
    page.wait("#state", "live")
    assert page.value("getComputedStyle(map).filter") == "none"
