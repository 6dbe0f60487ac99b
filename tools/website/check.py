"""Checks a built site: each link and anchor resolves, and nothing is loaded from another host.

`make docs` runs this as `python -m website.check FOLDER`.
"""

import posixpath
import re
import sys
from collections.abc import Iterator
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit

#: The content security policy of theme/main.html. It covers what scripts load, which this check cannot see.
POLICY = "default-src 'self' 'unsafe-inline' data:"

_URL_ATTRIBUTES = ("href", "xlink:href", "src", "data", "poster")
_URL_IN_STYLE = re.compile(r"""(?:url\(\s*|@import\s+(?=["']))(?:"([^"]*)"|'([^']*)'|([^)\s]+))""")


class SiteFile(HTMLParser):
    """The anchors and URLs of an HTML page, an SVG picture or a style sheet."""

    def __init__(self, path: Path) -> None:
        super().__init__()
        self.anchors: set[str] = set()
        #: The URLs that a reader can follow, and those that the browser loads by itself.
        self.links: set[str] = set()
        self.resources: set[str] = set()
        self.policy: str | None = None
        if path.suffix == ".css":
            self._add_style(path.read_text())
        else:
            self.feed(path.read_text())

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        attributes = {name: value or "" for name, value in attrs}
        if "id" in attributes:
            self.anchors.add(attributes["id"])
        if attributes.get("http-equiv") == "Content-Security-Policy":
            self.policy = attributes["content"]
        urls = self.links if tag == "a" else self.resources
        urls.update(attributes[name] for name in _URL_ATTRIBUTES if name in attributes)
        self.resources.update(source.split()[0] for source in attributes.get("srcset", "").split(",") if source.strip())
        self._add_style(attributes.get("style", ""))

    def handle_data(self, data: str) -> None:
        if self.cdata_elem == "style":
            self._add_style(data)

    def _add_style(self, style: str) -> None:
        self.resources.update("".join(groups) for groups in _URL_IN_STYLE.findall(style))


def problems(site: Path) -> Iterator[str]:
    """Yield one line for each problem of the site in this folder."""
    paths = {f"/{path.relative_to(site)}": path for path in site.rglob("*") if path.is_file()}
    files = {name: SiteFile(path) for name, path in paths.items() if path.suffix in (".html", ".svg", ".css")}
    if "/index.html" not in files:
        yield "/index.html: the front page is missing"
    for name, file in sorted(files.items()):
        if name.endswith(".html") and file.policy != POLICY:
            yield f"{name}: the content security policy is missing"
        for url in sorted(file.links | file.resources):
            parts = urlsplit(url)
            if parts.scheme or parts.netloc:
                if url in file.resources and parts.scheme != "data":
                    yield f"{name}: {url} is loaded from another host"
            elif (target := _target(name, unquote(parts.path))) not in paths:
                yield f"{name}: {url} does not exist"
            elif parts.fragment and target in files and unquote(parts.fragment) not in files[target].anchors:
                yield f"{name}: {url} names a missing anchor"


def _target(source: str, path: str) -> str:
    """Return the file that a URL's path in the file `source` leads to."""
    if not path:
        return source
    if path.endswith("/") or posixpath.basename(path) in (".", ".."):
        path += "/index.html"
    # Without the leading slash, a path that leaves the site keeps its "..".
    return "/" + posixpath.normpath(posixpath.join(posixpath.dirname(source), path).lstrip("/"))


if __name__ == "__main__":
    sys.exit("\n".join(problems(Path(sys.argv[1]))) or None)
