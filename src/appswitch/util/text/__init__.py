"""Parsers and formatters that several packages share, mostly for text that people write or read.

`command_line` declares options, and `argument_parser` reads them; `duration`, `number` and `listen_address` parse their
values; `diagnostics` and `names` format output. `toml_limits` and `packed` bound the memory that parsing untrusted
input can take. `annotated` checks and converts JSON according to type annotations.
"""
