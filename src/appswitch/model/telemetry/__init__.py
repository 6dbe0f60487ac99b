"""Describes what has happened: the outcome of a connection (`flow`), an `event`, and totals of `traffic`."""
