"""Renders the benchmark pages in docs/ from a run's results: one module per page or section, with no I/O."""
