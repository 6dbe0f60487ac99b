"""Turns app.toml, Procfile and .env into a plan.

Start reading at `loader.py`, which finds the file and loads it with its includes and, through `env_files.py`, its
variables. Only they and `reading.py` touch the disk. `app_toml.py` and `procfile.py` parse a file into the types of
`document.py`. From those, `planner.py` builds the plan, in which each part has become arguments of `run`.
"""
