"""The steps of `app up`, `restart` and `run`: locate, plan, compare, apply.

1. `locate.py` resolves what the command line says (`choices.py`) into a `Copy`, among the user's runs (`discovery.py`).
   A start command stands in for a file (`start_commands.py`, `remembered_commands.py`).
2. `planning.py` reads its files, and adds what is remembered (`host_ports.py`, `docker.py`). Before that,
   `preparation.py` gives a new worktree its ignored files (`included_files.py`).
3. `compare.py` returns the change that is needed. `placement.py` finds the runs to keep and to replace (`reconcile.py`)
   and the switch (`switches.py`), under the lock of `folder_lock.py`. `hosts.py` and `data_folders.py` refuse a change
   that would divide a part's data, or leave it behind.
4. `apply.py` stops what is replaced (`stopping.py`, `old_switches.py`), and asks the runner to start the parts.
   `deploy.py` waits for them.

`config.py` lists and unsets what is remembered, and `pruning.py` removes what the copies of removed folders have left.
"""
