"""Keeps a copy in its sandbox (`app up --sandbox`), although its programs can rewrite the application's files.

`settings.py` has what the user has chosen, and `store.py` keeps that outside the folder. `files.py` lets the loader
read only what the sandbox can read. `permissions.py` finds the edits that would give the parts more than the user has
accepted. `lists.py` adds the user's allow list to the plan.
"""
