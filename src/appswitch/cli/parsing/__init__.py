"""Reads a command line, and explains it to the user.

`options` and `subcommands` declare a command, and have `util.text.argument_parser` read its arguments. `hints` words a
mistake, and `help` formats the help texts. `catalog` describes a command without importing it, and `shells/` has the
completion scripts.
"""
