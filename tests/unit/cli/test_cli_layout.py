"""Tables in a terminal: they fit, no text is lost, and no link is broken."""

import random
import re

import pytest
from rich.cells import cell_len

from appswitch.cli.commands.app.view import parts_table
from appswitch.cli.output import layout
from appswitch.cli.output.formatting import GrowingTable, table

COPIES = ["shop", "fix-login-redirect.shop", "fix-login-timeout.shop", "fix-logout-redirect.shop", "a-b.store"]
WORDS = ["no", "instance", "is", "ready", "8000/tcp", "/var/lib/some/long/path.toml", "self-signed", "1,024", "表示"]
LINK = "http://fix-login-redirect-shop.localhost:8000"
LINKS = re.compile(r"http://[^ ,]+")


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


@pytest.mark.parametrize("seed", range(4))
def test_any_table_fits_and_keeps_its_text(seed: int) -> None:
    draw = random.Random(seed)
    for _ in range(50):
        (header, rows, droppable), width = draw_table(draw), draw.choice([60, 80, 80, 120])
        sizes = layout.fit(header, rows, width, droppable)
        dropped = {name for index, name in enumerate(header) if index not in sizes}
        empty = {name for index, name in enumerate(header) if all(row[index] == "-" for row in rows)}
        assert dropped <= empty | set(droppable)
        if dropped:
            assert empty <= dropped, "empty columns go first"
        for row in rows:
            lines = layout.draw(header, [row], sizes)
            shown = " ".join(row[index] for index in sizes)
            assert sorted("".join(" ".join(lines).split())) == sorted("".join(shown.split()))
            assert sorted(LINKS.findall(" ".join(lines))) == sorted(LINKS.findall(shown))
            if max(map(cell_len, lines)) > width:
                narrowest = {index: size if header[index] == "LINKS" else min(size, 4) for index, size in sizes.items()}
                assert layout.total_width(narrowest) > width


def test_a_table_that_fits_is_as_in_a_pipe() -> None:
    header, rows = ["NAME", "HOST", "PORT"], [["web", None, 80]]
    assert table(header, rows, 80, "PORT") == table(header, rows) == "NAME  HOST  PORT\nweb   -     80"


def test_rich_keeps_the_columns_aligned() -> None:
    rows = [["表示", "first=1,second=2,third=3", 80], ["web", None, 443]]
    assert table(["NAME", "TAGS", "PORT"], rows, 24).splitlines() == [
        "NAME  TAGS          PORT",
        "表示  first=1,      80",
        "      second=2,",
        "      third=3",
        "web   -             443",
    ]


def test_text_of_users_is_neither_markup_nor_control_characters() -> None:
    text = table(["NAME", "VALUE"], [["é[red]a[/]", ":smile: [/x] \x1b[2J\n"]], 80)
    assert text.splitlines()[1] == r"é[red]a[/]  :smile: [/x] \x1b[2J\n"


def test_a_command_gets_one_line() -> None:
    text = table(["ID", "COMMAND"], [[1, f"/opt/tools/bin/curl --silent {LINK}"]], 40)
    assert text.splitlines()[1:] == ["1   …/curl --silent http://fix-login-re…"]


def test_a_link_that_is_wider_than_the_terminal_stays_whole() -> None:
    assert table(["STATE", "LINKS"], [["ready", LINK]], 30).split() == ["STATE", "LINKS", "ready", LINK]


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
