"""Turns app.toml, Procfile and .env into a plan.

Start reading at `loader.py`, which finds the file and loads it with its includes and, through `env_files.py`, its
variables. They read through `reading.py`. `app_toml.py` and `procfile.py` parse a file into the types of
`document.py`. From those, `planner.py` builds the plan, in which each part has become arguments of `run`.

`start_command.py` stands in for a parser after `app up -- CMD`, and `implied_command.py` suggests such a command.
"""
