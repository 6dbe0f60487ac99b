"""Reads the examples of docs/guides/systemd.md."""

import re

from external.programs.pages import ROOT


def section(heading: str) -> str:
    """Return the text between a heading and the next one."""
    sections = re.split(r"^##+ ", (ROOT / "docs/guides/systemd.md").read_text(), flags=re.MULTILINE)
    [text] = [text for text in sections if text.startswith(f"{heading}\n")]
    return text


def blocks(heading: str) -> list[str]:
    """Return the contents of a section's code blocks."""
    return re.findall(r"^```\w+\n(.*?)\n```$", section(heading), re.MULTILINE | re.DOTALL)
