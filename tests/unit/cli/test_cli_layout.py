"""Tables in a terminal: they fit, and no link or word is cut."""

import random
import re

import pytest

from appswitch.cli.commands.app.tables import parts_table
from appswitch.cli.output import layout
from appswitch.cli.output.formatting import GrowingTable, table

COPIES = ["shop", "fix-login-redirect.shop", "fix-login-timeout.shop", "fix-logout-redirect.shop", "a-b.store"]
WORDS = ["no", "instance", "is", "ready", "8000/tcp", "/var/lib/some/long/path.toml", "self-signed", "1,024", "表示"]
LINK = "http://fix-login-redirect-shop.localhost:8000"


def draw_cell(draw: random.Random, column: str) -> str:
    copy = draw.choice(COPIES)
    match column:
        case "CLIENT" | "SERVICE":
            return draw.choice([f"{copy}/{draw.choice(['web', 'db'])}", "2001:db8::7", "api.example.com"])
        case "LINKS":
            return ",".join(f"http://{copy.replace('.', '-')}.localhost:{port}" for port in range(draw.randint(1, 3)))
        case "RULE":
            return " ".join(draw.choices(WORDS, k=draw.randint(1, 14)))
    return f"{column.lower()}{draw.randrange(10 ** draw.randint(1, 12))}"


def draw_table(draw: random.Random) -> tuple[list[str], list[list[str]], list[str]]:
    """Return a header, rows and droppable columns. Some columns are empty, and others have empty cells."""
    header = draw.sample(["CLIENT", "SERVICE", "LINKS", "HOST", "PORT", "PID", "AGE", "STATE"], draw.randint(2, 8))
    header = ["ID", *header, *["RULE"] * draw.randint(0, 1)]
    filled = {name: 1 if name == "ID" else draw.choice([0, 0.5, 1, 1]) for name in header}
    rows = [
        [draw_cell(draw, name) if draw.random() < filled[name] else "-" for name in header]
        for _ in range(draw.randint(1, 5))
    ]
    return header, rows, draw.sample(header[1:], draw.randint(0, 2))


def words_of(text: str) -> list[str]:
    return [word for word in re.split(r"\s+|,(?!\d)", text) if word not in ("", "-")]


@pytest.mark.parametrize("seed", range(8))
def test_any_table_fits_and_keeps_its_words(seed: int) -> None:
    draw = random.Random(seed)
    for _ in range(100):
        (header, rows, droppable), width = draw_table(draw), draw.choice([60, 80, 80, 120])
        fitted = layout.fit(header, rows, width, droppable)
        shown = [*fitted.sizes, *fitted.below]
        dropped = {name for index, name in enumerate(header) if index not in shown}
        empty = {name for index, name in enumerate(header) if all(row[index] == "-" for row in rows)}
        assert dropped <= empty | set(droppable)
        if dropped or fitted.below or fitted.short_names:
            assert empty <= dropped, "empty columns go first"
        assert layout.display_width(fitted.header_line()) <= width
        assert len(set(fitted.short_names.values())) == len(fitted.short_names)
        for name, short in fitted.short_names.items():
            assert set(re.findall(r"\w+", short)) <= set(re.findall(r"\w+", name))
        for row in rows:
            first, *others = lines = fitted.lines(row)
            assert max(map(layout.display_width, lines)) <= width
            assert all(line.startswith(" ") and line.strip() not in ("", "-") for line in others)
            expected = [fitted.cell(row, index) if index in fitted.sizes else row[index] for index in shown]
            printed = [word for word in words_of("\n".join(lines)) if not word.endswith(":")]
            assert printed == words_of(" ".join(expected))
            for index in list(fitted.sizes)[:-1]:
                assert first[fitted.header_line().index(header[index]) :].startswith(fitted.cell(row, index))


def test_a_table_that_fits_is_as_in_a_pipe() -> None:
    header, rows = ["NAME", "HOST", "PORT"], [["web", None, 80]]
    assert table(header, rows, 80, "PORT") == table(header, rows) == "NAME  HOST  PORT\nweb   -     80"


def test_names_lose_words_but_stay_distinct() -> None:
    rows = [[f"{copy}/web", f"{copy}/db", "x" * 30] for copy in COPIES[1:3]]
    lines = table(["CLIENT", "SERVICE", "PORT"], rows, 80).splitlines()
    assert [line.split()[:2] for line in lines[1:]] == [
        ["fix…redirect.shop/web", "fix…redirect.shop/db"],
        ["fix…timeout.shop/web", "fix…timeout.shop/db"],
    ]


def test_a_command_gets_one_line_of_whole_words() -> None:
    text = table(["ID", "COMMAND"], [[1, f"/opt/tools/bin/curl --silent {LINK}"]], 40)
    assert text.splitlines()[1:] == ["1   …/curl --silent …"]


def test_a_link_that_is_wider_than_the_terminal_stays_whole() -> None:
    assert LINK in table(["PART", "LINKS"], [["web", LINK]], 30).split()


def test_a_followed_table_fits() -> None:
    growing = GrowingTable(["CLIENT", "SERVICE", "HOST", "PORT", "RULE"], [], 80)
    rows = [["a", "b", None, 1, None], [f"{COPIES[1]}/web", f"{COPIES[2]}/db", None, "8000/tcp", "not ready " * 9]]
    text = "\n".join(growing.add_rows([row]) for row in rows)
    assert max(map(len, text.splitlines())) <= 80
    assert text.count("ready") == 9
    assert "8000/tcp" in text


def test_copies_get_tables_of_their_own_if_one_is_too_wide() -> None:
    rows = [
        {"app": app, "part": part, "state": "ready", "links": [LINK] * (part == "web"), "folder": f"/home/ada/{app}"}
        for app in COPIES[:2]
        for part in ("db", "web")
    ]
    assert len(parts_table(rows, list(rows[0]), 130, color=False).splitlines()) == 5
    assert parts_table(rows, list(rows[0]), 80, color=False).splitlines()[5:] == [
        "fix-login-redirect.shop in /home/ada/fix-login-redirect.shop",
        "  PART  STATE  LINKS",
        "  db    ready  -",
        f"  web   ready  {LINK}",
    ]
