"""Reads and replaces the sections of a page in docs/results, so that several commands can share the page.

A page describes its machine once, above the sections with figures. A section keeps its own description only if
that differs.
"""

import re
import textwrap

WIDTH = 118
#: The beginnings of the paragraphs that describe the machine of one section, and that of a whole page.
OWN_MACHINE, SHARED_MACHINE = "The machine for these figures: ", "The machine, unless a section names another: "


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
    head = next((index for index, part in enumerate(parts) if SHARED_MACHINE in part), 0)
    return "\n\n".join([*parts[:head], *_with_shared_machine(*parts[head:])]) + "\n"


def _with_shared_machine(head: str, *sections: str) -> list[str]:
    """Drop the sections' descriptions of the page's machine. Once all describe the same one, it becomes the page's."""
    paragraph, shared = _find_machine(head, SHARED_MACHINE)
    if not paragraph:
        return [head, *sections]
    found = [_find_machine(section, OWN_MACHINE) for section in sections]
    machines = {machine or shared for _, machine in found}
    if len(machines) == 1:
        [shared] = machines
        head = head.replace(paragraph, fill(SHARED_MACHINE + shared))
    return [
        head,
        *(
            section.replace(f"\n\n{own}", "") if machine == shared else section
            for section, (own, machine) in zip(sections, found, strict=True)
        ),
    ]


def _find_machine(text: str, beginning: str) -> tuple[str, str]:
    """Return the paragraph that begins so, and its description of the machine. Both are "" if there is none."""
    paragraph = next((part for part in text.split("\n\n") if part.startswith(beginning)), "")
    return paragraph, " ".join(paragraph.removeprefix(beginning).split())


def fill(paragraph: str) -> str:
    """Wrap a paragraph to the pages' width."""
    return textwrap.fill(" ".join(paragraph.split()), WIDTH, break_long_words=False, break_on_hyphens=False)


def with_section(page: str, section: str) -> str:
    """Return the page with a new version of the section, whose first line is its heading."""
    heading, _, text = section.partition("\n")
    return replace_section(page, heading, text)
