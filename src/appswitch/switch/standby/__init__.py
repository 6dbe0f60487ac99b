"""The standby process serves the programs of a switch that is down, until the next switch adopts them.

Without it the kernel fails every trapped call with ENOSYS, for good (seccomp_unotify(2)), and servers spin on accept().
"""
