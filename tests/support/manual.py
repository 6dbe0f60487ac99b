"""Reads examples from the manual, so that tests run what it says."""

import re
from pathlib import Path

_DOCS = Path(__file__).parents[2] / "docs"


def section(page: str, heading: str) -> str:
    """Return the text between a heading and the next one, in a page below docs/."""
    sections = re.split(r"^##+ ", (_DOCS / page).read_text(), flags=re.MULTILINE)
    [text] = [text for text in sections if text.startswith(f"{heading}\n")]
    return text


def code_blocks(page: str, heading: str) -> list[str]:
    """Return the contents of a section's code blocks."""
    return re.findall(r"^```\w+\n(.*?)\n```$", section(page, heading), re.MULTILINE | re.DOTALL)
