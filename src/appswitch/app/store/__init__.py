"""What AppSwitch stores of a user's applications, in a *state home* (`control/state_homes.py`).

    copies/HOST/ID.json     the record of a copy                     records.py, identity.py, registry.py
    repositories/HASH.json  the settings of all its worktrees        settings.py
    apps/SWITCH/NAME/       a run's lock, socket, status and logs    state.py
    apps/SWITCH/NAME@parts  the parts of a name that this host has   part_set.py
    docker/                 a run's Docker socket and containers     docker_status.py

A sandbox can write its repository, so confinement has a store of its own (`app/sandbox/store.py`). `earlier_files.py`
reads the files that preceded the first two.
"""
