"""What the switch does for applications (`app/`), and for the ports that programs open for a browser.

A *part* is one entry of app.toml, and a *copy* is one running application, such as that of a git worktree.
`model/apps/app_tags.py` has the tags that make a program a part.

`supervisor/` keeps the focus, and tells a runner who listens. `worker/` routes the clients of the machine's localhost,
and the URLs that programs use. `browse/` is a program that runs in a copy, for its browser window.
"""
