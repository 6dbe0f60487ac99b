"""Counts the requests that fail while real servers reload, natively and under each generator.

`make check WHAT=reloads` runs it.
"""
