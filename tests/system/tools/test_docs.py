"""Links resolve, the index and the navigation have every page, and generated pages and `make help` are current."""

import re
import subprocess
import tomllib
from collections.abc import Iterator
from pathlib import Path

import cli_reference
import pytest
import python_reference
from release.checks import makefiles

ROOT = Path(__file__).parents[3]
DOCS = sorted((ROOT / "docs").rglob("*.md"))
_SOURCE_SUFFIXES = {".py", ".c", ".h", ".sh", ".js", ".md", ".mk", ".toml", ".yaml", ".conf", ".service", ".spec"}


def prose(page: Path) -> str:
    return re.sub(r"(?ms)^```.*?^```", "", page.read_text())


def links(page: Path) -> list[str]:
    return [link for link in re.findall(r"\]\(([^)\s]+)\)", re.sub(r"`[^`\n]*`", "", prose(page))) if "://" not in link]


def anchors(page: Path) -> set[str]:
    """As GitHub makes them of the headings."""
    headings = re.findall(r"(?m)^#+ (.*)", prose(page))
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


def broken(page: Path) -> list[str]:
    found = []
    for link in links(page):
        path, _, anchor = link.partition("#")
        target = page.parent / path if path else page
        if not target.exists() or (anchor and anchor not in anchors(target)):
            found.append(link)
    return found


@pytest.mark.slow
@pytest.mark.parametrize("page", [*sorted(ROOT.glob("*.md")), *DOCS], ids=lambda page: str(page.relative_to(ROOT)))
def test_all_links_resolve(page: Path) -> None:
    assert broken(page) == []


@pytest.mark.slow
def test_a_missing_page_or_heading_is_noticed(tmp_path: Path) -> None:
    page = tmp_path / "a.md"
    page.write_text("# The `top`\n[fine](a.md#the-top) [page](b.md) [heading](#bottom)\n")
    assert broken(page) == ["b.md", "#bottom"]


def test_pages_that_the_code_names_exist() -> None:
    """Messages, help texts and comments name a page as docs/FOLDER/NAME.md, perhaps with an anchor."""
    folders = ("src", "native", "tests", "tools", "bench", "packaging", "examples")
    paths = [path for folder in folders for path in (ROOT / folder).rglob("*") if path.suffix in _SOURCE_SUFFIXES]
    paths += [ROOT / name for name in ("Makefile", "pyproject.toml", "ARCHITECTURE.md", "CONTRIBUTING.md")]
    paths += ROOT.glob("tools/make/*.mk")
    stale = []
    for path in paths:
        if path.is_file() and path != Path(__file__):
            for name, anchor in re.findall(rb"(?<![\w/])(docs/[\w/-]+\.md)(?:#([\w-]+))?", path.read_bytes()):
                page = ROOT / name.decode()
                if not page.exists() or (anchor and anchor.decode() not in anchors(page)):
                    stale.append((str(path.relative_to(ROOT)), name, anchor))
    assert stale == []


@pytest.mark.slow
def test_the_index_or_the_performance_summary_has_every_page() -> None:
    index, summary = ROOT / "docs/README.md", ROOT / "docs/results/performance.md"
    listed = {page.parent / link.partition("#")[0] for page in (index, summary) for link in links(page)}
    assert set(DOCS) - listed == {index}


def pages_in(navigation: str | list | dict) -> Iterator[str]:
    if isinstance(navigation, str):
        yield navigation
    else:
        for entry in navigation.values() if isinstance(navigation, dict) else navigation:
            yield from pages_in(entry)


@pytest.mark.slow
def test_the_navigation_has_every_page_once() -> None:
    navigation = tomllib.loads((ROOT / "zensical.toml").read_text())["project"]["nav"]
    assert sorted(ROOT / "docs" / page for page in pages_in(navigation)) == DOCS


@pytest.mark.slow
def test_the_python_reference_is_current() -> None:
    assert python_reference.PAGE.read_text() == python_reference.text(), "run `make generate`"


@pytest.mark.slow
def test_the_command_reference_is_current() -> None:
    assert cli_reference.PAGE.read_text() == cli_reference.text(), "run `make generate`"


@pytest.mark.slow
def test_make_help_fits_one_screen_and_every_named_target_exists() -> None:
    text = subprocess.check_output(["make", "--no-print-directory", "help"], cwd=ROOT, text=True)
    assert len(text.splitlines()) < 24
    assert max(map(len, text.splitlines())) <= 80
    targets = set(re.findall(r"(?m)^([a-z-]+):", makefiles()))
    assert targets - set(re.findall(r" make ([a-z-]+)", text)) == {"help", "packages-for-tests"}
    named = set()
    for page in [text, *(path.read_text() for path in (*ROOT.glob("*.md"), ROOT / "native/README.md", *DOCS))]:
        for target, job in re.findall(r"(?m)(?:`|^ {4,}|^\w+ {3,})make ([a-z][a-z-]*)(?:\s+WHAT=([a-z-]+))?", page):
            named.add(target if job in ("", "help") else f"{target}.{job}")
    assert named - set(re.findall(r"(?m)^([a-z.-]+):", makefiles())) == set()
