"""Access control: decides whether a client may connect to a server (docs/guides/policy.md).

`verdict.py` makes the decision for two parties (`party.py`). It consults the owners of names (`owners.py`), then the
rules (`rules.py`, found through `rule_index.py`), and by default the `group` tags (`groups.py`). `document/` parses a
policy's text, and `versions.py` orders the versions that hosts exchange.
"""
