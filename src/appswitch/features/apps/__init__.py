"""Applications: `appswitch app` runs the programs of an app.toml, and browsers reach them (docs/guides/apps.md).

A *part* is one entry of app.toml. A *copy* is one running application, such as that of a git worktree. Start reading at
`plan.py`, which describes a copy. `file/`, `runner/` and the modules here are a client of the switch. `supervisor/` and
`worker/` run inside it.

On `app up`, `file/planner.py` turns each part into arguments of `run`, and `model/apps/app_tags.py` has the tags that
make that program a part. A background process, the *runner*, starts it when `runner/dependencies.py` allows. The runner
then asks the switch who listens (`supervisor/app_query.py`), and `readiness.py` decides from the answer which parts are
ready.

Later commands find the runner's directory (`state.py`) with `discovery.py`, and talk to it with `session.py`. If it was
killed, `leftovers.py` stops its parts. `reconcile.py` decides which copies `app up` keeps and replaces, under the lock
of `folder_lock.py`. `systemd.py` generates units that run the parts without a runner.
`sandbox/` confines a copy, and `access.py` keeps confined programs from controlling any. `browse/` extends a copy's
localhost to a browser window.
"""
