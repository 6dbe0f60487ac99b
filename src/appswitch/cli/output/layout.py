"""Chooses the columns of a table that a terminal has room for, and has rich draw them.

`fit` takes these steps in order, and stops as soon as the table fits:

1. Drop the columns that are empty, wrap sentences, and give each item of a long list a line of its own.
2. Drop the columns that the caller can spare.
3. Narrow the sentences further, and then the widest columns, whose cells then continue on further lines.

A link is never broken, so links that leave too little room for the other columns make a line too long.
"""

from collections.abc import Mapping, Sequence
lazy import re
lazy import textwrap

lazy from rich.cells import cell_len
lazy from rich.console import Console
lazy from rich.table import Table
lazy from rich.text import Text

type Cells = Sequence[str]

EMPTY = "-"
_GAP = 2
#: The columns that hold sentences.
_TEXT_COLUMNS = ("VALUE", "RULE", "PROBLEM", "DETAIL", "REASON", "COMMAND")
#: This column gets one line, and loses its end if it needs more.
_COMMAND = "COMMAND"
#: Sentences and lists get a third of the terminal, and at least this width, before other columns are dropped.
_MIN_TEXT_WIDTH = 16
#: Sentences are narrowed to the first width before any other column is, and no column beyond the second.
_NARROWEST_TEXT, _NARROWEST = 10, 4


def fit(header: Cells, rows: Sequence[Cells], width: int, droppable: Sequence[str] = ()) -> dict[int, int]:
    """Map the index of each column to show to its width. `droppable` names those to spare, in that order."""
    full = dict(enumerate(max(map(_display_width, column)) for column in zip(header, *rows, strict=True)))
    if total_width(full) <= width:
        return full
    sizes = least_widths(header, rows, width)
    for index in [index for name in droppable for index in sizes if header[index] == name]:
        if total_width(sizes) > width and len(sizes) > 1:
            del sizes[index]
    sentences = [index for index in sizes if header[index] in _TEXT_COLUMNS]
    without_links = [index for index in sizes if not any(_is_link(row[index]) for row in rows)]
    if total_width(sizes | {index: min(sizes[index], _NARROWEST) for index in without_links}) > width:
        without_links = []  # the lines are too long anyway, so no word is split in vain
    for columns, least in ((sentences, _NARROWEST_TEXT), (without_links, _NARROWEST)):
        while total_width(sizes) > width and (wide := [index for index in columns if sizes[index] > least]):
            sizes[max(wide, key=sizes.__getitem__)] -= 1
    for index in reversed(sizes):
        sizes[index] = min(full[index], sizes[index] + max(0, width - total_width(sizes)))
    return sizes


def least_widths(header: Cells, rows: Sequence[Cells], width: int) -> dict[int, int]:
    """Map the index of each column that is not empty to the width that it needs once it is wrapped."""
    room, sizes = max(_MIN_TEXT_WIDTH, width // 3), {}
    for index, name in enumerate(header):
        cells = {row[index] for row in rows}
        size = max((_display_width(line) for cell in cells for line in _list_lines(cell, room)), default=0)
        if index == 0 or cells != {EMPTY}:
            is_text = name in _TEXT_COLUMNS
            sizes[index] = max(len(name), min(room, max(map(_display_width, cells), default=0)) if is_text else size)
    return sizes


def total_width(sizes: Mapping[int, int]) -> int:
    return sum(sizes.values()) + _GAP * (len(sizes) - 1)


def draw(header: Cells, rows: Sequence[Cells], sizes: Mapping[int, int]) -> list[str]:
    """Return the lines of the rows, in the columns that `fit` has chosen."""
    # Loading rich takes half as long as a whole command, so a table that needs only padding is drawn as for a pipe.
    plain, widths = [[row[index] for index in sizes] for row in rows], list(sizes.values())
    if (last := header[max(sizes)]) in _TEXT_COLUMNS and last != _COMMAND:
        plain = [line for row in plain for line in continued(row, widths[-1])]
    if all(cell.isascii() and len(cell) <= size for row in plain for cell, size in zip(row, widths, strict=True)):
        return [align(row, widths) for row in plain]
    table = Table.grid(padding=(0, _GAP, 0, 0))
    for size in sizes.values():
        table.add_column(width=size, overflow="fold")
    for row in rows:
        table.add_row(*(_text(header[index], row[index], size) for index, size in sizes.items()))
    console = Console(width=total_width(sizes), height=1, color_system=None)
    return ["".join(part.text for part in line).rstrip() for line in console.render_lines(table)]


def continued(row: Cells, width: int) -> list[list[str]]:
    """Return a row whose last cell is wrapped to `width`, as one row for each line of that cell."""
    first, *others = wrap(row[-1], width)
    return [[*row[:-1], first], *([""] * (len(row) - 1) + [line] for line in others)]


def align(row: Cells, widths: Sequence[int]) -> str:
    """Return a row of left-aligned cells as one line."""
    return (" " * _GAP).join(f"{cell:<{size}}" for cell, size in zip(row, widths, strict=True)).rstrip()


def least_distinctive_first(header: Cells, rows: Sequence[Cells], names: Sequence[str]) -> list[str]:
    """Move to the end of `names` the columns without which different rows would look the same."""

    def count_distinct(columns: list[int]) -> int:
        return len({tuple(row[index] for index in columns) for row in rows})

    kept, needed = [index for index, name in enumerate(header) if name != "AGE"], []  # an age identifies nothing
    count = count_distinct(kept)
    for name in names:
        others = [index for index in kept if header[index] != name]
        if count_distinct(others) < count:
            needed.append(name)
        else:
            kept = others
    return [name for name in names if name not in needed] + needed


def wrap(text: str, width: int) -> list[str]:
    """Break a paragraph into lines at its spaces."""
    if len(text) <= width:
        return [text]
    return textwrap.wrap(text, max(1, width), break_long_words=False, break_on_hyphens=False) or [""]


def _text(column: str, cell: str, size: int) -> Text:
    """Return a cell as `Text`, in which rich looks for no markup."""
    if column == _COMMAND:
        without_folder = re.sub(r"^/[^ ]+/", "…/", cell) if _display_width(cell) > size else cell
        return Text(without_folder, no_wrap=True, overflow="ellipsis")
    return Text(cell if column in _TEXT_COLUMNS else "\n".join(_list_lines(cell, size)))


def _display_width(text: str) -> int:
    return len(text) if text.isascii() else cell_len(text)


def _is_link(cell: str) -> bool:
    return cell.startswith(("http://", "https://")) and " " not in cell


def _list_lines(cell: str, width: int) -> list[str]:
    """Split a cell that is wider than `width` after its commas, except for those inside a number or a link."""
    if "," not in cell or _display_width(cell) <= width:
        return [cell]
    return re.split(r"(?<=,)(?=\w+://)" if _is_link(cell) else r"(?<=,)(?!\d{3}\b) ?(?=.)", cell)
