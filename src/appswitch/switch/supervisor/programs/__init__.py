"""Follows each program from its registration to its exit. Start with `programs`.

`descriptors` and `confinement` check what `appswitch run` sends, and `launch_requests` answers its compiled version.
`starting` delays the program until its worker and the relay have taken it over. `tagging`, `allow_lists`, `draining`
and `stopping` serve the commands that change a running program. The first two find it with `selection`, and wait for
`confirmations`. `ownership` withdraws names that a new policy reserves for others. `holds` ends the reservations of
the names of programs that have ended.
"""
