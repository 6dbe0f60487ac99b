"""Simulates clusters of up to 16,000 hosts, for docs/results/scale.md.

`make bench WHAT=scale` runs scale.py, whose scenarios are in scale_scenes.py. `make bench WHAT=signing` runs
signing.py, which measures what signatures and the member ledger cost.
"""
