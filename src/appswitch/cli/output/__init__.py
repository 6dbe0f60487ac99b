"""Formats the results of commands.

`formatting` makes JSON and tables, which `layout` fits into a terminal. `listing` adds what all listings share, such as
`--filter` and `--watch`. The other modules format the results of `flows`, `fault` and `top`.
"""
