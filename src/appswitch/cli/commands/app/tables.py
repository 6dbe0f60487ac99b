"""Formats the tables of `appswitch app ps` and `check` for the terminal."""

from collections.abc import Sequence

from appswitch.app.output import color_states
from appswitch.cli.output import layout
from appswitch.cli.output.formatting import Row, printable, table

_DROPPABLE = "NAME KIND PID"
#: These columns are the same for all parts of a copy.
_COPY_COLUMNS = ("app", "folder")


def parts_table(rows: Sequence[Row], columns: Sequence[str], width: int | None, *, color: bool) -> str:
    """Format these columns of the rows. If those of several copies are too wide, each copy gets a table of its own."""
    header = [name.upper() for name in columns]
    cells = [[printable(row[name]) for name in columns] for row in rows]
    if width is not None and "app" in columns and layout.total_width(layout.least_widths(header, cells, width)) > width:
        return _table_per_copy(rows, columns, width, color=color)
    text = table(header, cells, width, _DROPPABLE)
    return color_states(text) if color and "state" in columns else text


def _table_per_copy(rows: Sequence[Row], columns: Sequence[str], width: int, *, color: bool) -> str:
    by_heading: dict[str, list[Row]] = {}
    for row in rows:
        by_heading.setdefault(printable(f"{row['app']} in {row['folder']}"), []).append(row)
    part_columns = [name for name in columns if name not in _COPY_COLUMNS]
    sections = []
    for heading, parts in by_heading.items():
        lines = parts_table(parts, part_columns, width - 2, color=color).splitlines()
        sections.append("\n".join([*layout.wrap(heading, width), *(f"  {line}" for line in lines)]))
    return "\n\n".join(sections)
