"""Implements `appswitch app`, a client of the switch that runs the programs of an application file (docs/apps.md).

A *part* is one entry of app.toml. A *copy* is one running application, such as that of a git worktree. `file/` turns
app.toml into a plan (`plan.py`), and `runner/` is the background process that carries it out. Commands find a runner
through its directory (`state.py`) and talk to it with `session.py`. `readiness.py` asks the switch which parts are
ready.
"""
