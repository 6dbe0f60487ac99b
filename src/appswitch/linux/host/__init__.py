"""Finds out what this machine offers: processors, memory, privileges, kernel features and systemd.

`probe` tries each kernel feature that `linux.features` lists, and `privileges` finds what a container withholds. `cpus`
and `memory` respect the limits of control groups. `systemd_units` reads a unit's settings, `journal` logs to systemd,
and `allocator` tunes malloc.
"""
