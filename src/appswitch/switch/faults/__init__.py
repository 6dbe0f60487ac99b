"""Answers the requests of `appswitch fault`, each in a forked process. Workers and the relay enforce the faults.

`requests.py` adds, lists and clears them. `cut.py` closes open connections, and `gaps.py` says where one cannot hold.
"""
