"""The policy as a TOML document (docs/guides/policy.md): parsing it, checking it and generating it.

`reader.py` parses the text, using `values.py` for single values and `positions.py` for line numbers. `review.py` and
`owner_review.py` run the policy's tests and find likely mistakes. `suggest.py` writes a policy from observed flows.
"""
