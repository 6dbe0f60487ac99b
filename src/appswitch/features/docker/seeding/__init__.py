"""Gives a copy's new volumes the contents of another copy's, the *source*, for `app up --data-from`.

A new volume is only noted, because Compose creates them one by one. It is *seeded* before the first container that
mounts it is created, together with all that share a container with it in the source, so one pause covers them.

`seeder.py` has these steps, `matching.py` the decisions, and `ledger.py` what is stored. A helper container does the
copying (`copier.py` and `copier_program.py`). That also pauses and resumes the source, because it outlives the command,
the runner and the proxy.
"""
