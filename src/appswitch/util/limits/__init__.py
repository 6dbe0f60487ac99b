"""Bounds the memory and the log space that a program or a peer can make the switch use. There is no I/O and no clock.

`bounded_dict` is the dictionary for caches and for entries that nothing else removes. `log_limiter` decides whether
an event that can repeat without end is logged again. `fair_share` divides a limit among programs.
"""
