"""How a worker finds out the states of its programs' instances (docs/health.md).

`checks` runs `--health`, by `probes`; `queues` notices listeners that do not accept; `monitor` joins them.
"""
