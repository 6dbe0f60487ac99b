"""Reads the examples of docs/guides/systemd.md."""

from functools import partial

from support import manual

section = partial(manual.section, "guides/systemd.md")
blocks = partial(manual.code_blocks, "guides/systemd.md")
