"""Renders the benchmark pages in docs/ from a run's results: one module per page or section, with no I/O.

tables.py and charts.py have the helpers for Markdown and for charts.
"""
