"""Simulates clusters of up to 16,000 hosts, for docs/results/scale.md.

`make sim` runs scale.py, whose scenarios are in scale_scenes.py. `make sim-signing` runs
signing.py, which measures what signatures and the member ledger cost.
"""
