"""Decides which page has made a browser's request, and which hosts are local. It does no I/O.

Browsers keep the pages of public addresses from sending requests to loopback and to private addresses (Local Network
Access). Behind a proxy they know no addresses, so the dialer applies that rule to what a request's headers show.
"""

import re
from collections.abc import Mapping

from appswitch.features.apps.browse.requests import Headers
from appswitch.model import domains
from appswitch.model.address import pack
from appswitch.model.apps import opening_http
from appswitch.model.identity import DOMAIN

#: Lists the hosts of outside pages that may use local servers. It takes the place of the browser's prompt.
TRUST_VARIABLE = "APPSWITCH_BROWSE_TRUST"
#: Stands for a page of another site that does not name itself. No host has this name.
UNNAMED = "?"

_WEB_URL = re.compile(rb"https?://([^/?#]*)")
_HIDING_POLICY = re.compile(rb"\nreferrer-policy:[^\n]*(?:same-origin|no-referrer)\s*\n")
_HTML = re.compile(rb"\ncontent-type: *text/html")
_LOOPBACK_URL = re.compile(rb"//((?:[a-z0-9.-]{1,253}\.)?localhost|127\.0\.0\.1):([0-9]{1,5})\b")
#: What a page can display, but neither read nor execute.
_PASSIVE_DESTINATIONS = (b"image", b"style", b"audio", b"video")


def is_local_name(name: str) -> bool:
    """Return whether a name, without a trailing dot, is below `localhost` or may be that of a program."""
    return name.endswith((".localhost", f".{DOMAIN}")) or ("." not in name and domains.is_name(name))


def is_local_address(address: str) -> bool:
    """Return whether an address is that of loopback or of a private network."""
    return not domains.may_stand_for(pack(address.partition("%")[0]), exact=False)


def trusted_hosts(environment: Mapping[str, str]) -> set[str]:
    """Return the hosts that `TRUST_VARIABLE` lists, by themselves or in URLs. `null` stands for `UNNAMED`."""
    words = environment.get(TRUST_VARIABLE, "").lower().encode(errors="replace").replace(b",", b" ").split()
    hosts = {_host_of(word if b"://" in word else b"http://" + word) for word in words} - {UNNAMED}
    return {UNNAMED if host == "null" else host for host in hosts}


def page_to_check(headers: Headers) -> str | None:
    """Return the host of the page that must be local for a request to pass, or `UNNAMED`, or None if it always passes.

    Browsers send the Sec-Fetch headers only to `localhost`, the names below it and loopback addresses, and Chromium
    sends none for a WebSocket.
    """
    site = headers.get(b"sec-fetch-site")
    is_prefetch = b"sec-purpose" in headers or b"purpose" in headers  # a page can cause these with the site `none`
    if site in (b"same-origin", b"same-site") or (not is_prefetch and (site == b"none" or _opens_window(headers))):
        return None
    origin = headers.get(b"origin", b"null")
    if origin != b"null":
        return _host_of(origin) if _WEB_URL.match(origin) else None  # extensions have schemes of their own
    if referer := headers.get(b"referer"):
        return _host_of(referer)
    return UNNAMED if site or b"origin" in headers else None


def hides_address(response: bytes) -> bool:
    """Return whether a response begins with the head of a page that sends other hosts no referrer, as Django's do."""
    head = response.partition(b"\r\n\r\n")[0].lower() + b"\r\n"
    return bool(_HIDING_POLICY.search(head) and _HTML.search(head))


def loopback_servers(html: bytes) -> list[tuple[str, int]]:
    """Return the host and the port of each URL at loopback in a piece of a page."""
    return [(host.decode(), int(port)) for host, port in _LOOPBACK_URL.findall(html)]


def is_passive(headers: Headers) -> bool:
    """Return whether a request is a plain GET for an image, a style sheet or media."""
    return headers.get(b"sec-fetch-dest") in _PASSIVE_DESTINATIONS and headers.get(b"sec-fetch-mode") == b"no-cors"


def is_navigation(headers: Headers) -> bool:
    return headers.get(b"sec-fetch-mode") == b"navigate" and headers.get(b"sec-fetch-dest") == b"document"


def _opens_window(headers: Headers) -> bool:
    """Return whether the response replaces a whole window's page, as for a link, a redirect or a form."""
    if b"sec-fetch-mode" not in headers:
        return b"upgrade-insecure-requests" in headers  # this cannot tell a frame from a window
    # The destination is empty if a service worker passes the request on.
    return headers[b"sec-fetch-mode"] == b"navigate" and headers.get(b"sec-fetch-dest") in (b"document", b"empty")


def _host_of(url: bytes) -> str:
    authority = _WEB_URL.match(url)
    host = opening_http.host_in(authority[1]) if authority else None
    return host.strip("[]") if host else UNNAMED


def refusal(page: str, server: str) -> str:
    """Return the line for the log about a page's request to `server`, which has a host and a port."""
    if page == UNNAMED:
        return (
            f"refused a request to {server} from a page that hides its address: if that page is yours, use one host "
            f"name for both, or close the window, and open it with {TRUST_VARIABLE}=null"
        )
    return (
        f"refused a request to {server} from the outside page {page}: to allow that, close the window, and open it "
        f"with {TRUST_VARIABLE}={page}"
    )


def rebinding_refusal(host: str) -> str:
    return (
        f"refused a request to {host}, which had an outside address before and has a local one now: if you have "
        "changed that, close the window, and open it again"
    )
