"""Reads and replaces the sections of a page in docs/results, so that several commands can share the page."""

from __future__ import annotations

import re


def section_of(page: str, heading: str) -> str:
    """Return the text between a second-level heading and the next, or "" if the page lacks the heading."""
    return page.partition(f"\n{heading}\n")[2].partition("\n## ")[0].strip()


def replace_section(page: str, heading: str, text: str, before: str = "") -> str:
    """Replace a section in its place, or add it before the heading `before` or at the end.

    Empty `text` changes nothing.
    """
    if not text:
        return page
    parts = [part.strip() for part in re.split(r"\n(?=## )", page)]
    headings = [part.partition("\n")[0] for part in parts]
    section = f"{heading}\n\n{text.strip()}"
    if heading in headings:
        parts[headings.index(heading)] = section
    else:
        parts.insert(headings.index(before) if before in headings else len(parts), section)
    return "\n\n".join(parts) + "\n"


def with_section(page: str, section: str) -> str:
    """Return the page with a new version of the section, whose first line is its heading."""
    heading, _, text = section.partition("\n")
    return replace_section(page, heading, text)
