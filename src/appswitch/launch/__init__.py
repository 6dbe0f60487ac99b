"""What `appswitch run` does to its own process before it becomes the program.

`namespace_setup` makes the network namespace, `host_files` the files that a program sees otherwise, `filter` the
seccomp filter that has calls trapped; `confine` does all of it. Standard library only: each start waits for it.
So modules on this path that have a NamedTuple do without postponed annotations, which it would compile one by one.
"""
