"""The steps of `app up`, `restart` and `run`: locate, plan, compare, apply.

1. `locate.py` resolves what the command line says (`choices.py`) into a `Copy`, among the user's runs (`discovery.py`).
2. `planning.py` reads its files, and adds what is remembered (`start_commands.py`, `host_ports.py`, `docker.py`).
3. `compare.py` finds the runs to keep and to replace (`reconcile.py`), and the switch (`switches.py`). `hosts.py` does
   the same for the parts on other hosts. This holds the lock of `folder_lock.py`.
4. `apply.py` stops what is replaced (`stopping.py`, `old_switches.py`), and asks the runner to start the parts.
   `deploy.py` waits for them.

`config.py` lists and unsets what is remembered.
"""
