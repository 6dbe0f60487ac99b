"""The check that `make docs` runs on the built site finds broken links and whatever another host would serve."""

from pathlib import Path

import pytest
from website import check

pytestmark = pytest.mark.tooling

_HEAD = f'<meta http-equiv="Content-Security-Policy" content="{check.POLICY}">'


@pytest.fixture
def site(tmp_path: Path) -> Path:
    (tmp_path / "guide").mkdir()
    (tmp_path / "index.html").write_text(f'{_HEAD}<h1 id="top"></h1><a href="guide/#steps"></a>')
    (tmp_path / "guide/index.html").write_text(
        f'{_HEAD}<h2 id="steps"></h2><a href="..#top"></a><a href="https://other.example/"></a>'
        '<link rel="stylesheet" href="../a.css"><code>url(https://other.example/)</code>'
    )
    (tmp_path / "a.css").write_text(
        """a { mask: url('data:image/svg+xml,<svg xmlns="http://www.w3.org/2000/svg"/>') }"""
    )
    return tmp_path


def test_a_site_may_link_to_other_hosts(site: Path) -> None:
    assert list(check.problems(site)) == []


@pytest.mark.parametrize(
    ("file", "addition", "problem"),
    [
        ("index.html", '<a href="gone/">', "does not exist"),
        ("index.html", '<a href="../guide/">', "does not exist"),
        ("index.html", '<img src="gone.png">', "does not exist"),
        ("index.html", '<a href="guide/#top">', "missing anchor"),
        ("index.html", '<a href="#steps">', "missing anchor"),
        ("index.html", '<script src="https://other.example/a.js"></script>', "another host"),
        ("index.html", '<link rel="preconnect" href="//other.example">', "another host"),
        ("index.html", '<img srcset="a.css 1x, https://other.example/a.png 2x">', "another host"),
        ("index.html", '<p style="background: url(https://other.example/a.png)">', "another host"),
        ("index.html", '<style>@import "https://other.example/a.css";</style>', "another host"),
        ("a.css", '@font-face { src: url("https://other.example/a.woff2") }', "another host"),
        ("plot.svg", '<svg><image xlink:href="https://other.example/a.png"/></svg>', "another host"),
        ("new.html", "<h1>New</h1>", "policy is missing"),
    ],
)
def test_a_problem_is_reported(site: Path, file: str, addition: str, problem: str) -> None:
    with (site / file).open("a") as out:
        out.write(addition)
    [line] = check.problems(site)
    assert line.startswith(f"/{file}: ")
    assert problem in line


def test_an_empty_site_is_reported(tmp_path: Path) -> None:
    assert list(check.problems(tmp_path)) == ["/index.html: the front page is missing"]
