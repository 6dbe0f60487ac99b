"""Turns app.toml, Procfile and .env into a plan.

`loader.py` finds the file and reads it with its includes; only it touches the disk. `app_toml.py` and `procfile.py`
parse a file into the types of `document.py`, from which `planner.py` builds the plan.
"""
