"""The decisions of `app browse`: which browser, which URL, SOCKS, and a company's proxy."""

import os
import random
import socket

import pytest

from appswitch.app.browse import browsers, policies, settings, urls
from appswitch.control.errors import SwitchError
from appswitch.features.apps.browse import pages, requests, socks, upstream
from appswitch.features.apps.browse.socks import SocksTarget
from appswitch.features.apps.browse.upstream import UpstreamProxies

UBUNTU_FIREFOX = '#!/bin/sh\nif ! [ -x /snap/bin/firefox ]; then exit 1; fi\nexec /snap/bin/firefox "$@"\n'
FLATPAK_EXPORT = '#!/bin/sh\nexec /usr/bin/flatpak run --branch=stable --arch=x86_64 org.chromium.Chromium "$@"\n'


@pytest.mark.parametrize(
    ("command", "real_path", "script", "product", "folder"),
    [
        ("/usr/bin/google-chrome-stable", "/opt/google/chrome/google-chrome", "#!/bin/bash", "chrome", ""),
        ("/bin/chromium", "/opt/chromium/chrome", "", "chromium", ""),
        ("/bin/my-chrome", "/bin/my-chrome", '#!/bin/sh\nA=1 exec /usr/bin/chromium --x "$@"', "chromium", ""),
        ("/usr/bin/x-www-browser", "/opt/brave.com/brave/brave-browser", "#!/bin/bash", "brave", ""),
        ("/usr/bin/microsoft-edge-beta", "/opt/microsoft/msedge-beta/microsoft-edge-beta", "", "edge", ""),
        ("/usr/bin/librewolf", "/usr/share/librewolf/librewolf", "", "librewolf", ""),
        ("/snap/bin/vivaldi.vivaldi-stable", "/usr/bin/snap", "", "vivaldi", "snap/vivaldi/common/appswitch"),
        ("/bin/flatpak run com.microsoft.Edge", "/y", "", "edge", ".var/app/com.microsoft.Edge/appswitch"),
        ("/usr/bin/x-www-browser", "/usr/lib/firefox-esr/firefox-esr", "", "firefox", ""),
        ("/home/ann/bin/My-Firefox.sh --kiosk", "/home/ann/bin/My-Firefox.sh", "#!/bin/sh", "firefox", ""),
        ("/snap/bin/chromium", "/usr/bin/snap", "", "chromium", "snap/chromium/common/appswitch"),
        ("/var/lib/snapd/snap/bin/firefox", "/usr/bin/snap", "", "firefox", "snap/firefox/common/appswitch"),
        ("/usr/bin/snap run firefox", "/usr/bin/snap", "", "firefox", "snap/firefox/common/appswitch"),
        ("/usr/bin/firefox", "/usr/bin/firefox", UBUNTU_FIREFOX, "firefox", "snap/firefox/common/appswitch"),
        ("/x/org.chromium.Chromium", "/y", FLATPAK_EXPORT, "chromium", ".var/app/org.chromium.Chromium/appswitch"),
        ("/bin/flatpak run --user org.mozilla.firefox", "/y", "", "firefox", ".var/app/org.mozilla.firefox/appswitch"),
    ],
)
def test_a_browser_is_recognized_with_its_packaging(command, real_path, script, product, folder):
    assert browsers.describe(command.split(), real_path, script) == (command.split(), product, folder)


@pytest.fixture
def programs(tmp_path):
    folder = tmp_path / "my programs"
    folder.mkdir()
    for name in ("chromium", "firefox", "xdg-open", "chrome.exe"):
        (folder / name).touch(0o755)
    return folder


@pytest.mark.parametrize(
    ("value", "words"),
    [
        ("", ["chromium"]),
        (" firefox\r\n", ["firefox"]),
        ("'firefox' --private-window %s", ["firefox", "--private-window"]),
        ("no-such-chrome:xdg-open:firefox %s:chromium", ["firefox"]),
        ("chromium --app=http://localhost:3000", ["chromium", "--app=http://localhost:3000"]),
        ("FOLDER/firefox", ["firefox"]),
    ],
)
def test_the_variable_chooses(programs, value, words):
    found = browsers.find({"PATH": str(programs), "BROWSER": value.replace("FOLDER", str(programs))})
    assert found.command == [str(programs / words[0]), *words[1:]]


@pytest.mark.parametrize(
    ("value", "problem"),
    [
        ("xdg-open", "xdg-open, which cannot be given a profile and a proxy"),
        ("chrome.exe", "--proxy-only --any-user"),
        ("no-such-chrome", "'no-such-chrome', which is not installed"),
        ("'firefox", "cannot be read"),
        ("''", "not installed"),
        (":", "names no program"),
        ("firefox -P work", "has -P, but each copy"),
        ("chromium --no-proxy-server", "has --no-proxy-server"),
        ("chromium --user-data-dir=/tmp/x", "has --user-data-dir,"),
    ],
)
def test_an_unusable_browser_is_refused(programs, value, problem):
    with pytest.raises(SwitchError, match=problem):
        browsers.find({"PATH": str(programs), "BROWSER": value})


def test_the_url_takes_the_place_of_its_marker():
    browser = browsers.Browser(["/bin/chromium", "--app=%s"], "chromium")
    words = settings.command(browser, "shop", "/profile", 61000, "http://localhost")
    assert [word for word in words if "http://localhost" in word or "%s" in word] == ["--app=http://localhost"]


@pytest.mark.security
def test_no_browser_is_found_by_a_relative_path(programs, monkeypatch):
    monkeypatch.chdir(programs)
    with pytest.raises(SwitchError, match="not installed"):
        browsers.find({"PATH": f".{os.pathsep}", "BROWSER": "xdg-open"})


@pytest.mark.parametrize(
    ("kind", "text", "key"),
    [
        ("chromium", '\ufeff{\r\n "ProxyMode" : "system",\r\n}', "ProxyMode"),
        ("chromium", '{\n // "ProxyMode": "system"\n /* "ProxyServer": "x" */ "HomepageLocation": "Proxy"}', None),
        ("firefox", '{"policies": {"Preferences": {"network.proxy.type": 5}}}', "network.proxy.type"),
        ("firefox", '{"policies": {"DisableAppUpdate": true}}', None),
        ("firefox", '{"policies": {"Proxy": {"Mode": "system", "Locked": false}}}', None),
        ("firefox", '{"policies": {"Proxy": {"Mode": "system", "Locked": true}}}', "Proxy"),
        ("firefox", '{"policies": {"Proxy": {"Mode": "system"},}}', "Proxy"),
        ("firefox", '{"policies": {"Preferences": {"network.proxy.type": {"Value": 5}}}}', None),
        ("firefox", '{"policies": {"Preferences": {"network.proxy.type": {"Status": "user"}}}}', "network.proxy.type"),
    ],
)
def test_a_policy_of_the_proxy_is_found(kind, text, key):
    assert policies.overriding_key(kind, text) == key


def row(part, ports, opened=(), host="shop", state="ready"):
    links = [f"http://{host.replace('.', '-')}.localhost:{port}" for port in opened]
    return {"part": part, "name": f"{host}/{part}", "ports": ports, "links": links, "state": state}


@pytest.mark.parametrize(
    ("rows", "url"),
    [
        ([row("db", [5432]), row("worker", [9229, 45000])], None),
        ([row("db", [5432]), row("api", [8000])], "http://localhost:8000"),
        ([row("dev", [3001, 5173], [3001, 5173])], "http://localhost:5173"),
        ([row("dev", [3000, 5173], [3000, 5173])], "http://localhost:5173"),
        ([row("vite", [5173], [5173]), row("web", [8000], [8000])], "http://localhost:8000"),
        ([row("api", [3000]), row("site", [80], [80])], "http://localhost"),
        ([row("site", [8001], [8080])], "http://localhost:8001"),  # open = "8080:8001"
        ([row("site", [80], [8080], "pay.shop")], "http://pay-shop.localhost:8080"),
    ],
)
def test_the_default_url_is_that_of_the_front_end(rows, url):
    assert next(iter(urls.pages("shop", rows)), None) == url


@pytest.mark.parametrize(
    ("rows", "is_expected"),
    [
        ([row("main", [], state="running")], True),
        ([row("main", [3001], [3001], state="starting")], True),
        ([row("main", [3001], [3001], state="running")], True),
        ([row("main", [5173], [5173], state="running")], False),
        ([row("api", [8000], [8000]), row("web", [], state="waiting")], True),
        ([row("api", [8000], [8000]), row("worker", [], state="starting")], False),
        ([row("web.1", [8000], [8000]), row("web.2", [], state="restarting")], False),
        ([row("web", [], state="failed")], False),
    ],
)
def test_only_a_page_that_may_come_is_awaited(rows, is_expected):
    assert urls.expects_page("shop", rows) == is_expected


@pytest.mark.parametrize(
    ("text", "url"),
    [
        ("3000", "http://localhost:3000"),
        (":3000/a?b", "http://localhost:3000/a?b"),
        (" /admin\r", "http://localhost:5173/admin"),
        ("//example.org", "http://localhost:5173/example.org"),
        ("localhost:8000/docs", "http://localhost:8000/docs"),
        ("127.0.0.1:8000", "http://127.0.0.1:8000"),
        ("[::1]:8000", "http://[::1]:8000"),
        ("HTTPS://localhost", "HTTPS://localhost"),
        ("file:///run/open.html", "file:///run/open.html"),
        ("--no-proxy-server", "http://--no-proxy-server"),
    ],
)
def test_a_url_is_completed(text, url):
    assert urls.complete(text, "http://localhost:5173") == url


@pytest.mark.parametrize(
    "text", ["", "file://host/etc", "file:etc", "javascript:alert(1)", "99999", "http://", "http://a/\x1b[2J"]
)
def test_anything_else_is_no_url(text):
    with pytest.raises(ValueError, match="is no URL"):
        urls.complete(text, "")


def test_a_request_is_parsed_only_when_it_is_whole():
    chance = random.Random(1928)
    for _ in range(300):
        port, rest = chance.randrange(1 << 16), chance.randbytes(chance.randrange(5))
        kind, size, family = chance.choice([(1, 4, socket.AF_INET), (4, 16, socket.AF_INET6), (3, 0, None)])
        if family:
            address = chance.randbytes(size)
            host = socket.inet_ntop(family, address)
        else:
            host = "".join(chance.choices("aZ9.-_", k=chance.randrange(1, 256)))
            address = bytes([len(host)]) + host.encode()
        request = bytes([5, 1, 0, kind]) + address + port.to_bytes(2)
        assert not any(socks.parse_request(request[:end]) for end in range(len(request)))
        assert socks.parse_request(request + rest) == (SocksTarget(host.lower(), port), rest)


@pytest.mark.parametrize(
    ("parse", "data", "answer"),
    [
        (socks.parse_greeting, b"GET / HTTP/1.1", b""),
        (socks.parse_greeting, b"\5\1\2", b"\5\xff"),
        (socks.parse_request, b"\5\3\0\1" + bytes(6), b"\5\7"),
        (socks.parse_request, b"\5\1\0\2" + bytes(6), b"\5\x08"),
        (socks.parse_request, b"\5\1\0\3\4a\r\nb\0\x50", b"\5\4"),
        (socks.parse_request, b"\5\1\0\3\0\0\x50", b"\5\4"),
    ],
)
def test_other_messages_are_refused(parse, data, answer):
    with pytest.raises(socks.SocksRefusal) as refusal:
        parse(data)
    assert refusal.value.answer[:2] == answer


def test_a_companys_proxy_is_used_only_for_the_outside():
    proxies = UpstreamProxies({"HTTPS_PROXY": "proxy.example:3128", "no_proxy": ".corp.example,10.0.0.0/8"})
    direct = ["localhost", "a.localhost.", "127.0.0.2", "::1", "0.0.0.0", "api", "git.corp.example", "10.1.2.3", "a..b"]
    hosts = [*direct, "example.org", "192.0.2.1", "2001:db8::1"]
    assert [host for host in hosts if not proxies.may_apply(SocksTarget(host, 443))] == direct
    assert proxies.for_plain is None
    assert UpstreamProxies({"all_proxy": "socks5://proxy.example"}).unusable == ["all_proxy"]


def test_a_plain_request_gets_the_form_for_a_proxy():
    proxy = UpstreamProxies({"http_proxy": "http://ann:p%40ss@proxy.example:3128/"}).for_plain
    request = b"POST /a HTTP/1.1\r\nHost: example.org\r\nConnection: keep-alive\r\n\r\nbody"
    assert upstream.is_plain_request(request)
    assert proxy.plain_request(SocksTarget("example.org", 80), request) == (
        b"POST http://example.org/a HTTP/1.1\r\nHost: example.org\r\n"
        b"Proxy-Authorization: Basic YW5uOnBAc3M=\r\nConnection: close\r\n\r\nbody"
    )
    for other in (request[:30], b"\x16\x03\x01", request.replace(b"Host", b"Upgrade"), b"SSH-2.0\r\n\r\n"):
        assert not upstream.is_plain_request(other)


@pytest.mark.security
@pytest.mark.parametrize(
    ("headers", "page"),
    [
        ("Accept: */*", None),
        ("Sec-Fetch-Site: same-site|Origin: null", None),
        ("Sec-Fetch-Site: cross-site", pages.UNNAMED),
        ("Sec-Fetch-Site: cross-site|Origin: null|Referer: http://[::1]:3000/a", "::1"),
        ("Origin: https://Site.example.|Referer: http://localhost/", "site.example"),
        ("Origin: http://localhost@site.example", pages.UNNAMED),
        ("Origin: null", pages.UNNAMED),
        ("Sec-Fetch-Site: cross-site|Origin: moz-extension://1234", None),
        ("Sec-Fetch-Site: cross-site|Sec-Fetch-Mode: navigate|Sec-Fetch-Dest: document|Origin: null", None),
        ("Sec-Fetch-Site: cross-site|Sec-Fetch-Mode: navigate|Sec-Fetch-Dest: iframe", pages.UNNAMED),
        ("Sec-Fetch-Site: none|Sec-Fetch-Mode: navigate|Sec-Fetch-Dest: document|Sec-Purpose: prefetch", pages.UNNAMED),
        ("Upgrade-Insecure-Requests: 1|Referer: https://login.example/", None),
    ],
)
def test_the_page_of_a_request_is_found(headers, page):
    head = "\r\n".join(["GET / HTTP/1.1", *headers.split("|"), "", ""])
    assert pages.page_to_check(requests.headers_of(head.encode())) == page


@pytest.mark.security
def test_a_request_is_recognized_however_it_is_split():
    for method in (b"GET", b"HEAD", b"POST", b"OPTIONS"):
        line = method + b" /a HTTP/1.1\r\n"
        assert [requests.is_request(line[:end]) for end in range(1, len(line))] == [None] * (len(line) - 1)
        assert requests.is_request(line)
    for other in (b"\x16\x03\x01", b"SSH-2.0-x\r\n", b"PING", b"GET /key\r\n", b"A\x85", b"PRI * HTTP/2.0\r\n"):
        assert requests.is_request(other) is False


def test_a_container_is_not_awaited_after_a_parts_failure():
    rows = [{"part": "main", "state": "exited"}, {"part": "docker:db", "state": "running"}]
    assert urls.may_start_server(rows)
    assert not urls.may_start_server([rows[0] | {"state": "failed"}, rows[1]])


def test_only_the_word_null_trusts_pages_that_hide_their_address():
    assert pages.trusted_hosts({pages.TRUST_VARIABLE: "NULL, a.example"}) == {pages.UNNAMED, "a.example"}
    assert pages.trusted_hosts({pages.TRUST_VARIABLE: f"{pages.UNNAMED} * ://"}) == set()
