"""Measures what each fast path gains on the workload that it exists for: `make bench WHAT=fast-paths`.

`cases.py` has the workloads, and `report/fast_paths.py` names and describes them.
"""
