"""The HTTP API and the metrics (docs/api.md, docs/metrics.md).

Their process owns no state: it asks the control socket, with its caller's rights. `routes.py` lists what can be asked,
`documents.py` describes the answers, and `openapi.py` makes the description from both.
"""
