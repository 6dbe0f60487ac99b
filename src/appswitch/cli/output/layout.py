"""Fits a table into a terminal's width, without cutting a link or splitting a word.

`fit` takes these steps in order, and stops as soon as the table fits:

1. Drop the columns that are empty.
2. Wrap the last column, and drop the columns that the caller can spare.
3. Move a last column of text below its row.
4. Leave whole words out of the names of applications, as far as they stay distinct.
5. Move further columns below their rows, starting with the last.

Only a word that is wider than the terminal makes a line too long.
"""

import re
from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import NamedTuple
lazy import unicodedata

Cells = Sequence[str]

EMPTY = "-"
_GAP = "  "
_INDENT = "    "
#: The columns that hold sentences. They need no label below a row.
_TEXT_COLUMNS = ("VALUE", "RULE", "PROBLEM", "DETAIL", "REASON", "COMMAND")
#: This column gets one line, and loses its last words if it needs more.
_COMMAND = "COMMAND"
#: Text is wrapped in its column only if that gets a third of the terminal, and at least this width.
_MIN_TEXT_WIDTH = 16
#: The columns that may name a part of an application, as `fix-login.shop/web` does.
_NAME_COLUMNS = ("NAME", "CLIENT", "SERVICE", "PEER_NAME")
_PART_LABEL = re.compile(r"([\w.-]+)(/[\w/-]+)")


class TableLayout(NamedTuple):
    """The arrangement of a table in a terminal that is `width` wide.

    `sizes` maps the index of each column in a row's first line to its width. `below` are the indexes of the columns
    that follow on lines of their own. `short_names` maps names of applications to their shortened forms.
    """

    header: Cells
    width: int
    sizes: Mapping[int, int]
    below: Sequence[int] = ()
    short_names: Mapping[str, str] = {}

    def header_line(self) -> str:
        return _GAP.join(_pad(self.header[index], size) for index, size in self.sizes.items()).rstrip()

    def cell(self, row: Cells, index: int) -> str:
        return _shortened(row[index], self.short_names) if self.header[index] in _NAME_COLUMNS else row[index]

    def lines(self, row: Cells) -> list[str]:
        """Return the lines of one row. All but the first are indented."""
        *front, last = self.sizes
        start = "".join(_pad(self.cell(row, index), self.sizes[index]) + _GAP for index in front)
        margin = " " * display_width(start)
        wrapped = self._wrap(last, self.cell(row, last), self.width - len(margin))
        below = self.below
        if front and len(margin) + max(map(display_width, wrapped)) > self.width:
            wrapped, below = [""], [last, *below]
        first, *others = wrapped
        lines = [(start + first).rstrip(), *((margin or _INDENT) + line for line in others)]
        for index in below:
            if row[index].strip() not in (EMPTY, ""):
                label = "" if self.header[index] in _TEXT_COLUMNS else f"{self.header[index].lower()}: "
                lines += (_INDENT + line for line in self._wrap(index, label + row[index], self.width - len(_INDENT)))
        return lines

    def _wrap(self, index: int, text: str, width: int) -> list[str]:
        if self.header[index] == _COMMAND:
            return [first_words(_without_folder(text, width), width)]
        return wrap(text, width) if len(self.sizes) > 1 or index in self.below else [text]


def fit(header: Cells, rows: Sequence[Cells], width: int, droppable: Sequence[str] = ()) -> TableLayout:
    """Return the layout of a table. `droppable` names the columns that may be left out, the least important first."""
    sizes = dict(enumerate(column_widths([header, *rows])))
    if _total(sizes) <= width:
        return TableLayout(header, width, sizes)
    if rows:
        sizes = {index: size for index, size in sizes.items() if index == 0 or any(row[index] != EMPTY for row in rows)}
    spare = [index for name in droppable for index in sizes if header[index] == name]

    def narrowest(columns: Mapping[int, int]) -> dict[int, int]:
        """Return the columns with the last one wrapped, and without as many spare ones as `width` requires."""
        kept = dict(columns)
        for index in (None, *spare):
            if index in kept and len(kept) > 1:
                del kept[index]
            last = max(kept)
            least = _wrapped_width(header[last], [row[last] for row in rows], width)
            wrapped = kept | {last: min(kept[last], least)}
            if _total(wrapped) <= width:
                break
        return wrapped if len(kept) > 1 else kept

    below: list[int] = []
    while True:
        kept = narrowest(sizes)
        last = max(kept)
        if _total(kept) <= width:
            return TableLayout(header, width, kept, below)
        if header[last] not in _TEXT_COLUMNS:
            for short_names in _short_names(header, rows):
                layout = TableLayout(header, width, kept, below, short_names)
                named = [index for index in kept if header[index] in _NAME_COLUMNS]
                cells = [[layout.cell(row, index) for index in named] for row in (header, *rows)]
                shortened = kept | dict(zip(named, column_widths(cells), strict=True))
                if _total(shortened) <= width:
                    return layout._replace(sizes=shortened)
        if len(kept) == 1:
            return TableLayout(header, width, kept, below)
        below.insert(0, last)
        sizes = {index: size for index, size in sizes.items() if index < last}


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


def column_widths(rows: Sequence[Cells]) -> list[int]:
    return [max(map(display_width, column)) for column in zip(*rows, strict=True)]


def display_width(text: str) -> int:
    """Return how many of a terminal's columns the text takes."""
    if text.isascii():
        return len(text)

    return sum(0 if unicodedata.combining(char) else 1 + (unicodedata.east_asian_width(char) in "WF") for char in text)


def wrap(text: str, width: int) -> list[str]:
    """Break text into lines at spaces. A word that is wider than `width` is also broken after its commas."""
    lines = [""]
    for space, word in re.findall(r"( *)([^ ]+)", text):
        for position, piece in enumerate(_list_items(word) if display_width(word) > width else [word]):
            longer = lines[-1] + ("" if position else space) + piece
            if display_width(longer) <= width:
                lines[-1] = longer
            elif lines[-1]:
                lines.append(piece)
            else:
                lines[-1] = piece
    return lines


def first_words(text: str, width: int) -> str:
    """Return the text, or as many of its words as fit into `width`, followed by `…`."""
    if display_width(text) <= width:
        return text
    first_line = wrap(text, width - 2)[0]
    return f"{first_line} …" if display_width(first_line) <= width - 2 else "…"


def _without_folder(command: str, width: int) -> str:
    """Leave out the folder of a command's program, if the command is wider than `width`."""
    return re.sub(r"^/[^ ]+/", "…/", command) if display_width(command) > width else command


def _list_items(word: str) -> list[str]:
    """Split a word after its commas, except for those inside a number or a link."""
    return re.split(r"(?<=,)(?=\w+://)" if "://" in word else r"(?<=,)(?!\d{3}\b)(?=.)", word)


def _wrapped_width(name: str, cells: Cells, terminal_width: int) -> int:
    """Return the least width in which the last column can be wrapped."""
    least = max(_MIN_TEXT_WIDTH, terminal_width // 3)
    if name in _TEXT_COLUMNS:
        return least
    pieces = (piece for cell in cells for word in cell.split() for piece in _list_items(word))
    return max(least, len(name), *map(display_width, pieces))


def _total(sizes: Mapping[int, int]) -> int:
    return sum(sizes.values()) + len(_GAP) * (len(sizes) - 1)


def _pad(text: str, width: int) -> str:
    return text + " " * (width - display_width(text))


def _shortened(cell: str, short_names: Mapping[str, str]) -> str:
    name, slash, part = cell.partition("/")
    return short_names.get(name, name) + slash + part


def _short_names(header: Cells, rows: Sequence[Cells]) -> Iterator[dict[str, str]]:
    """Yield ever shorter forms for the names of the table's applications. No form could stand for two names."""
    cells = {row[index] for row in rows for index, name in enumerate(header) if name in _NAME_COLUMNS}
    forms = {label[1]: _abbreviations(label[1]) for cell in cells if (label := _PART_LABEL.fullmatch(cell))}
    uses = Counter(form for candidates in forms.values() for form in candidates)
    distinct = {name: [name, *(form for form in forms[name] if uses[form] == 1)] for name in forms}
    for limit in sorted({len(form) for candidates in distinct.values() for form in candidates}, reverse=True)[1:]:
        yield {name: _first_within(candidates, limit) for name, candidates in distinct.items()}


def _first_within(forms: Collection[str], limit: int) -> str:
    return next((form for form in forms if len(form) <= limit), min(forms, key=len))


def _abbreviations(name: str) -> list[str]:
    """Return the forms of `fix-login-redirect.shop` that leave out words, the best first: `fix-login….shop`, …"""
    label, dot, rest = name.partition(".")
    words = label.split("-")
    return [
        f"{'-'.join(words[: kept - at_end])}…{'-'.join(words[len(words) - at_end :])}{dot}{rest}"
        for kept in range(len(words) - 1, 0, -1)
        for at_end in range(kept + 1)
    ]
