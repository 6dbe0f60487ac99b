"""The standby process, which serves running programs after `down --force` until the next switch adopts them.

Without it, the kernel would permanently fail their trapped calls with ENOSYS (seccomp_unotify(2)), and servers would
spin on accept(). `process` is its event loop, `snapshot` the state that it takes over and hands on, and `directory` its
run directory, where the next switch finds it.
"""
