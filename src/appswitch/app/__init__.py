"""Applications: `appswitch app` runs the programs of an app.toml, a Procfile or a command (docs/guides/apps.md).

This package is a client of the switch. `features/apps/` has what the switch itself does for applications.

A *part* is one entry of the application's file. A *copy* is the application in one folder, such as a git worktree, and
a *run* lasts from a copy's start to its stop. Start reading at `copy/`, which has the steps of `app up`.

`file/` reads the application's files into a *plan* (`plan.py`), in which each part has its options of `run`
(`options.py`). A background process, the *runner* (`runner/`), starts the parts of that plan, and commands talk to it
with `session.py`. `parts/` asks the switch what the parts do, and `store/` has all that outlives a command.

`systemd.py` generates units that run the parts without a runner. `sandbox/` confines a copy, and `access.py` keeps
confined programs from controlling any. `browse/` extends a copy's localhost to a browser window.
"""
