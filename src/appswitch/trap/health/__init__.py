"""Determines the health of a worker's programs and listeners, and writes it to the table (docs/guides/health.md).

Start reading at `monitor`, which schedules the active checks of `--health`, and applies drains. `probes` performs the
checks. `queues` passively detects listeners that have stopped accepting.
"""
