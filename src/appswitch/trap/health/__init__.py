"""Determines the health of a worker's programs and listeners, and writes it to the service table (docs/health.md).

`checks` schedules the active checks of `--health`, and `probes` performs them. `queues` passively detects listeners
that have stopped accepting. `monitor` attaches both to programs, and applies drains.
"""
