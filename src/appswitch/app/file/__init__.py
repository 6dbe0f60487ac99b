"""Turns app.toml, Procfile and .env into a plan.

`naming.py` finds the file and its default name, and `loader.py` reads it with its includes; only these two touch the
disk. `app_toml.py` and `procfile.py` parse a file into the types of `document.py`, from which `planner.py` builds the
plan.
"""
